# SPDX-License-Identifier: BSD-3-Clause
"""This machine's IP addresses. A floating iSCSI address is not one of them."""

import contextlib
import ipaddress
import json
import subprocess

from gateway.iscsi import control
from gateway.iscsi.vrrp import files
from gateway.rpc import resolve
from gateway.rpc.endpoint import Endpoint
from gateway.setup.model import PEER_PORT, Cluster


def _floating() -> list[str]:
    with contextlib.suppress(OSError):
        return files.addresses(files.folder_of(control.SERVICE))
    return []


def own() -> list[str]:
    """Those of global scope."""
    command = ["ip", "-json", "address", "show", "up", "scope", "global"]
    with contextlib.suppress(OSError, subprocess.CalledProcessError):
        links = json.loads(subprocess.check_output(command))
        found = (one["local"] for link in links for one in link.get("addr_info", ()) if one)
        return [one for one in found if one not in _floating()]
    return []


def has_link(address: str) -> bool:
    """Whether an interface with this address is up and has a carrier."""
    with contextlib.suppress(OSError, subprocess.CalledProcessError):
        return any(
            "LOWER_UP" in link["flags"] and one.get("local") == address
            for link in json.loads(subprocess.check_output(["ip", "-json", "address", "show"]))
            for one in link.get("addr_info", ())
        )
    return True


def is_usable(address: str) -> bool:
    """Whether this machine has the address, and others could reach it there."""
    with contextlib.suppress(ValueError):
        ip = ipaddress.ip_address(address)
        is_special = ip.is_loopback or ip.is_unspecified or ip.is_link_local or ip.is_multicast
        is_own = resolve.is_own(address) and address not in _floating()
        return str(ip) == address and not is_special and is_own
    return False


def sources(cluster: Cluster | None) -> tuple[str, ...]:
    """The addresses from which this machine connects to the servers."""
    peers = (Endpoint(one.address, PEER_PORT) for one in (cluster.servers if cluster else ()))
    return tuple(filter(is_usable, map(resolve.source_towards, peers)))
