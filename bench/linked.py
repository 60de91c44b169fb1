# SPDX-License-Identifier: BSD-3-Clause
"""Linked volumes beside the rbd drivers of QEMU and tgtd, on one Ceph and without a cache."""

import contextlib
import json
import os
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import iscsi
from loads import say
from measure import CpuMeter, Job, fio_nbd
from support.ceph import POOL, USER, Ceph
from support.libnbd import close, connect, unix_uri
from support.process import Daemon, unix_accepts
from support.stack import Stack
from support.tools import COPYGATE, run
from targets import Target

_LOAD = "tests/c/iscsi/bench_iscsi"
_SIZE = 128 << 20
_DEPTH = 32
_WARM_UP_S = 0.5  # of bench_iscsi, which does not count these IOs
_OURS = "copygate"
_SPARSE_GIB = 100
_SPARSE_DATA_GIB = (0, 1, 50, 99)  # 4 MiB are written at each of these offsets
_EXPORT_RUNS = 5
_OBJECT = 4 << 20

Load = Callable[[str, int], tuple[float, float]]
"""Runs "read" or "write" for some seconds. Returns IO/s, and the gateway's CPU in us per IO."""


def _nbd_load(uri: str, pid: int, folder: Path) -> Load:
    def load(direction: str, seconds: int) -> tuple[float, float]:
        job = Job(f"rand{direction}", "4k", _DEPTH, str(_SIZE), seconds=seconds)
        result = fio_nbd(uri, job, {"gateway": pid}, folder)
        return result.iops, result.cpu_us["gateway"]

    fio_nbd(uri, Job("write", "1m", 4, str(_SIZE)), {}, folder)
    return load


def _iscsi_load(program: Path, target: iscsi.Target) -> Load:
    def load(direction: str, seconds: int) -> tuple[float, float]:
        meter = CpuMeter({"gateway": target.pid})
        words = map(str, (direction, "random", 4096, _DEPTH, _SIZE, seconds))
        done = json.loads(run(program, *words, target.url).stdout)
        return done["iops"], meter.per_io(int(done["ios"] * (1 + _WARM_UP_S / seconds)))["gateway"]

    run(program, *map(str, ("write", "sequential", 1 << 20, 4, _SIZE, "once")), target.url)
    return load


def _start_qemu(
    ceph: Ceph, stack: Stack, cleanup: contextlib.ExitStack, image: str
) -> tuple[str, int]:
    """Returns the URI and the process ID."""
    socket = stack.sockets / image
    spec = f"rbd:{POOL}/{image}:id={USER}:conf={ceph.conf}"
    argv = ["qemu-nbd", "--persistent", "--format=raw", "--cache=none", "-k", str(socket), spec]
    log = stack.folder / f"qemu-{image}.log"
    qemu = Daemon("qemu-nbd", argv, log, lambda: unix_accepts(socket), env=ceph.env).start()
    cleanup.callback(qemu.kill)
    return unix_uri(socket), qemu.pid


def _start_nbd(ceph: Ceph, stack: Stack, cleanup: contextlib.ExitStack) -> dict[str, Load]:
    stack.create_volume("nbd", str(_SIZE))
    ours = stack.gateway("nbd")
    # qemu-nbd keeps its image open between clients. An idle connection has that effect here.
    cleanup.callback(close, connect(ours.uri))
    qemu = _start_qemu(ceph, stack, cleanup, ceph.create_image(_SIZE))
    return {
        _OURS: _nbd_load(ours.uri, ours.daemon.pid, stack.folder),
        "qemu-nbd": _nbd_load(*qemu, stack.folder),
    }


def _start_iscsi(
    ceph: Ceph, stack: Stack, cleanup: contextlib.ExitStack, program: Path
) -> dict[str, Load]:
    stack.create_volume("iscsi", str(_SIZE))
    stores = {
        _OURS: ("copygate", "iscsi", f"mds={stack.mds_address}"),
        "tgtd rbd": ("rbd", f"{POOL}/{ceph.create_image(_SIZE)}", f"conf={ceph.conf};id={USER}"),
    }
    loads = {}
    for number, (name, (kind, path, options)) in enumerate(stores.items()):
        lun = ["--bstype", kind, "-b", path, "--bsopts", options]
        target = iscsi.Target(
            name, lun, stack.folder, number, tuned=True, ours=name == _OURS, env=ceph.env
        )
        cleanup.callback(target.start().kill)
        loads[name] = _iscsi_load(program, target)
    return loads


def _compare(
    protocol: str, loads: dict[str, Load], direction: str, rounds: int, seconds: int
) -> list[Target]:
    what = f"Ceph, {protocol}, 4K random {direction}, depth {_DEPTH}"
    runs: dict[str, list[tuple[float, float]]] = {name: [] for name in loads}
    for number in range(rounds):
        for name in sorted(loads, reverse=number % 2 == 1):
            rate, cpu = loads[name](direction, seconds)
            runs[name].append((rate, cpu))
            say(f"  {what}, run {number + 1}: {name}: {rate:,.0f}/s, {cpu:.1f} us")
    [peer] = set(loads) - {_OURS}
    rate, cpu = map(statistics.median, zip(*runs[_OURS], strict=True))
    peer_rate, peer_cpu = map(statistics.median, zip(*runs[peer], strict=True))
    rates, cpus = (
        f"{rate:,.0f}/s ({peer}: {peer_rate:,.0f}/s)",
        f"{cpu:.1f} us ({peer}: {peer_cpu:.1f} us)",
    )
    return [
        Target(what, 1.0, rate / peer_rate, True, "x", rates),
        Target(f"{what}: gateway CPU per IO", 1.0, cpu / peer_cpu, False, "x", cpus),
    ]


def _compare_export(ceph: Ceph, stack: Stack) -> Target:
    """Both commands copy the same image to a raw file. Their start counts. Ours reads it twice."""
    what = f"Ceph, export of a nearly empty image of {_SPARSE_GIB} GiB"
    stack.create_volume("sparse", f"{_SPARSE_GIB}G")
    image = f"rbd:{POOL}/{stack.images['sparse']}:id={USER}:conf={ceph.conf}"
    writes = (f"--cmd=write {offset}G 4M" for offset in _SPARSE_DATA_GIB)
    run("qemu-io", "-f", "raw", *writes, image)
    where = ("--mds", stack.mds_address, "--mds-grpc", f"127.0.0.1:{stack.grpc_port}")
    commands = {
        _OURS: [COPYGATE, *where, "export", "sparse"],
        "qemu-img": ["qemu-img", "convert", "-f", "raw", "-O", "raw", image],
    }
    files = {name: stack.folder / f"{name}.raw" for name in commands}
    runs: dict[str, list[float]] = {name: [] for name in commands}
    for number in range(_EXPORT_RUNS):
        for name in sorted(commands, reverse=number % 2 == 1):
            files[name].unlink(missing_ok=True)
            began = time.monotonic()
            argv = [*commands[name], files[name]]
            subprocess.run(argv, env=stack.env, stdout=subprocess.DEVNULL, check=True)
            runs[name].append(time.monotonic() - began)
            say(f"  {what}, run {number + 1}: {name}: {runs[name][-1]:.2f} s")
    run("qemu-img", "compare", "-f", "raw", "-F", "raw", *files.values())
    ours, peer = (statistics.median(runs[name]) for name in commands)
    return Target(what, 2.0, ours / peer, False, "x", f"{ours:.2f} s (qemu-img: {peer:.2f} s)")


def _first_writes(uri: str) -> float:
    """Writes 4 KiB to each object at once. Returns objects per second."""
    handle = connect(uri)
    handle.pwrite(b"x" * 4096, 0)  # takes the lock
    began = time.monotonic()
    offsets = range(_OBJECT, _SIZE, _OBJECT)
    for write in [handle.aio_pwrite(bytearray(b"x" * 4096), offset) for offset in offsets]:
        while not handle.aio_command_completed(write):
            handle.poll(-1)
    rate = len(offsets) / (time.monotonic() - began)
    close(handle)
    return rate


def _compare_first_writes(ceph: Ceph, stack: Stack, rounds: int) -> Target:
    """Each run has a new clone of a full image."""
    what = "Ceph, NBD, first 4K write to each object of a clone"
    ceph.rbd("import", "-", "template", stdin=os.urandom(_SIZE))
    ceph.rbd("snap", "create", "template@base")
    runs: dict[str, list[float]] = {_OURS: [], "qemu-nbd": []}
    for number in range(rounds):
        for name in sorted(runs, reverse=number % 2 == 1):
            image = f"{name}-{number}"
            ceph.rbd("clone", "--rbd-default-clone-format=2", "template@base", image)
            with contextlib.ExitStack() as cleanup:
                if name == _OURS:
                    link = ("volume", "link", image, f"rbd:{POOL}/{image}", "--ceph-user", USER)
                    stack.copygate(*link)
                    gateway = stack.gateway(image)
                    cleanup.callback(gateway.daemon.stop)
                    uri = gateway.uri
                else:
                    uri, _ = _start_qemu(ceph, stack, cleanup, image)
                runs[name].append(_first_writes(uri))
            say(f"  {what}, run {number + 1}: {name}: {runs[name][-1]:.1f}/s")
    ours, peer = map(statistics.median, runs.values())
    return Target(what, None, ours / peer, True, "x", f"{ours:.1f}/s (qemu-nbd: {peer:.1f}/s)")


def measure_ceph(folder: Path, build: Path, rounds: int, seconds: float) -> list[Target]:
    """Each contender has its own, fully written image on one BlueStore OSD."""
    run("ninja", "-C", build, _LOAD, timeout=600)
    run_s = max(1, round(seconds))
    with contextlib.ExitStack() as cleanup:
        ceph = cleanup.enter_context(Ceph(folder / "ceph", durable=True))
        ceph.conf.write_text(f"{ceph.conf.read_text()}\n[client]\nrbd_cache = false\n")
        stack = cleanup.enter_context(Stack(folder / "linked", ceph=ceph))
        export = _compare_export(ceph, stack)
        protocols = {
            "NBD": _start_nbd(ceph, stack, cleanup),
            "iSCSI": _start_iscsi(ceph, stack, cleanup, build.absolute() / _LOAD),
        }
        # Reads come first, because random writes fragment the images unequally.
        rates = [
            target
            for direction in ("read", "write")
            for protocol, loads in protocols.items()
            for target in _compare(protocol, loads, direction, rounds, run_s)
        ]
        return [export, *rates, _compare_first_writes(ceph, stack, rounds)]
