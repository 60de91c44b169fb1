# SPDX-License-Identifier: BSD-3-Clause
"""fio over NBD on three replicas with RDMA, against three with TCP. Both use TLS."""

import json
import statistics
from pathlib import Path
from typing import Any

from loads import say
from support.secured import SecuredStack
from support.tools import fio, run, which
from targets import Target
from window import settle

_REPLICAS = 3
_SPAN = "256M"
# Title, pattern, block size, depth.
_LOADS = (
    ("1M sequential write, depth 8", "write", "1M", 8),
    ("1M sequential read, depth 8", "read", "1M", 8),
    ("4K durable write, depth 32", "randwrite", "4K", 32),
    ("4K cached read, depth 32", "randread", "4K", 32),
    ("4K cached read, depth 1", "randread", "4K", 1),
)


def _find_device() -> tuple[str, str]:
    """An active RDMA device and its IPv4 address. Raises LookupError with the reason."""
    if not any(Path("/sys/class/infiniband").glob("*")):
        raise LookupError("this machine has no RDMA device")
    if which("rdma") is None:
        raise LookupError("the command rdma, of iproute2, is not installed")
    for link in json.loads(run("rdma", "--json", "link").stdout):
        if link["state"] == "ACTIVE" and "netdev" in link:
            shown = run("ip", "--json", "-4", "address", "show", "dev", link["netdev"])
            for interface in json.loads(shown.stdout):
                return link["ifname"], interface["addr_info"][0]["local"]
    raise LookupError("`rdma link` shows no active device whose interface has an IPv4 address")


def _cluster(folder: Path, address: str, rdma: str) -> SecuredStack:
    """Without an identity, its processes would use Unix sockets."""
    env = {"COPYGATE_RDMA": rdma, "COPYGATE_LOCAL_READS": "off"}
    return SecuredStack(
        folder / f"rdma-{rdma}", replicas=_REPLICAS, chunkserver_host=address, env=env
    )


def _fio(stack: SecuredStack, rw: str, block: str, depth: int, *options: str) -> dict[str, Any]:
    """Returns the part of fio's report for the direction of `rw`."""
    words = (f"--rw={rw}", f"--bs={block}", f"--iodepth={depth}", f"--size={_SPAN}", *options)
    job = fio(stack.gateways[0].uri, *words, workdir=stack.folder)
    if "write" in rw:
        settle(stack.folder)
    return dict(job["write" if "write" in rw else "read"])


def _iops(stack: SecuredStack, rw: str, block: str, depth: int, seconds: float) -> float:
    """Raises RuntimeError if RDMA is on and did not carry the data."""
    uses_rdma = stack.env["COPYGATE_RDMA"] == "on"
    way, copies = ("received", _REPLICAS) if "write" in rw else ("sent", 1)

    def carried() -> float:
        name = f"rdma_{way}_bytes_total"
        return sum(stack.chunkserver_metric(name, n) for n in range(_REPLICAS) if uses_rdma)

    before = carried()
    done = _fio(stack, rw, block, depth, "--time_based", f"--runtime={seconds * 1000:.0f}ms")
    if uses_rdma and carried() - before < 0.9 * copies * done["io_bytes"]:
        raise RuntimeError(f"the data of {rw} {block} did not travel over RDMA:\n{stack.logs()}")
    return float(done["iops"])


def measure_rdma(folder: Path, rounds: int, seconds: float) -> list[Target]:
    """Runs each load on both clusters in turns. The ratios have no target."""
    try:
        device, address = _find_device()
    except LookupError as reason:
        say(f"RDMA is skipped: {reason}")
        return []
    found = []
    with _cluster(folder, address, "on") as rdma, _cluster(folder, address, "off") as tcp:
        for stack in (rdma, tcp):
            stack.create_volume("bench", "1G")
            stack.gateway("bench")
            _fio(stack, "write", "1M", 8)  # also lets the connections move to RDMA
        for title, *load in _LOADS:
            turns = []
            for turn in range(1, rounds + 1):
                turns.append((_iops(rdma, *load, seconds), _iops(tcp, *load, seconds)))
                say(
                    f"  {title}, turn {turn}: RDMA {turns[-1][0]:,.0f}/s, TCP {turns[-1][1]:,.0f}/s"
                )
            ours, other = map(statistics.median, zip(*turns, strict=True))
            what, measured = f"{title}: RDMA on {device} / TCP", f"{ours:,.0f} to {other:,.0f}/s"
            found.append(Target(what, None, ours / max(other, 1e-9), True, "x", measured))
    return found
