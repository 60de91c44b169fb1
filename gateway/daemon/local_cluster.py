# SPDX-License-Identifier: BSD-3-Clause
"""Tells clients which cluster is behind a Unix socket, without a request.

A running MDS keeps the file `mds.about` beside its socket.
csrc/volume/mds/local_mds.c reads it too:

    address 10.0.0.1:6700         each TCP address, also for gRPC
    cluster 0a1b2c3d-4e5f-6a7b    the first half of the cluster's UUID, once it is known
"""

import logging
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from gateway.errors import InvalidArgumentError
from gateway.rpc.endpoint import Endpoint, parse_endpoint

log = logging.getLogger(__name__)

ABOUT = "mds.about"
ID_LENGTH = 18


@dataclass(frozen=True, slots=True)
class About:
    """The contents of `mds.about`."""

    addresses: tuple[Endpoint, ...] = ()
    cluster: str = ""

    def is_other_than(self, cluster_uuid: str) -> bool:
        """False if this cluster's UUID is not known."""
        return bool(self.cluster) and self.cluster != cluster_uuid[:ID_LENGTH]

    def listens_at(self, named: Endpoint) -> bool:
        """Whether a TCP address leads to this MDS."""
        if named in self.addresses:
            return True
        on_port = [own for own in self.addresses if own.port == named.port]
        hosts = _resolved(named.host) if on_port else set()
        return any(
            any(map(_is_own, hosts)) if own.is_wildcard else hosts & _resolved(own.host)
            for own in on_port
        )


def read(folder: Path) -> About | None:
    """None if the run directory has no MDS."""
    try:
        lines = [line.partition(" ") for line in (folder / ABOUT).read_text().splitlines()]
        return About(
            tuple(parse_endpoint(v, any_port=True) for key, _, v in lines if key == "address"),
            next((value for key, _, value in lines if key == "cluster"), ""),
        )
    except OSError, ValueError, InvalidArgumentError:
        return None


def is_other(folder: Path, named: Iterable[Endpoint]) -> bool:
    """Whether the run directory is known to belong to another MDS than the named ones."""
    about = read(folder)
    return about is not None and not any(
        Path(one.path).parent.resolve() == folder.resolve()
        if one.is_unix
        else about.listens_at(one)
        for one in named
    )


def publish(folder: Path, about: About) -> None:
    """Writes `mds.about`. A failure is only logged: it must not stop the server."""
    lines = [f"address {address}\n" for address in about.addresses]
    lines += [f"cluster {about.cluster}\n"] if about.cluster else []
    try:
        _replace(folder / ABOUT, "".join(lines))
    except OSError as error:
        log.error("cannot describe the cluster in %s: %s", folder, error.strerror)


def withdraw(folder: Path) -> None:
    (folder / ABOUT).unlink(missing_ok=True)


def _replace(path: Path, text: str) -> None:
    new = path.with_name(f".{path.name}")
    new.write_text(text)
    new.chmod(0o644)
    new.replace(path)


def _resolved(host: str) -> set[str]:
    try:
        return {str(found[4][0]) for found in socket.getaddrinfo(host, None)}
    except OSError:
        return set()


def _is_own(ip: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in ip else socket.AF_INET) as probe:
            probe.bind((ip, 0))
    except OSError:
        return False
    return True
