# SPDX-License-Identifier: BSD-3-Clause
"""The settings of a single-machine cluster, and their checks."""

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from gateway import filestat
from gateway.chunkserver.access import choose_identity, option_of
from gateway.daemon.folder import exclusive, make_folder
from gateway.errors import ConfigError, InvalidArgumentError
from gateway.nbd.nbdkit import parse_nbd
from gateway.nbd.tls import Tls
from gateway.rpc.endpoint import Endpoint, parse_endpoint, parse_listen
from gateway.security.identity import Identity
from gateway.standalone import chunkservers
from gateway.units import parse_size
lazy from gateway.fs.service import addresses
lazy from gateway.iscsi import rules
lazy from gateway.iscsi.launch import find_module, find_tgtd

NO_CHUNKSERVER = "no-chunkserver"
"""A marker file in the data directory. It keeps a restart from adding a chunkserver by accident."""


@dataclass(frozen=True)
class Plan:
    """The options of `copygate up`. `claim` checks them."""

    folder: Path
    volumes: tuple[tuple[str, int | None], ...]
    nbd: str | None
    """"": its own socket; None: it is not served."""
    iscsi: str | None
    """The first portal. "": the default portal; None: iSCSI is not served."""
    run_folder: Path | None
    read_only: bool
    plugin: str | None
    threads: int
    timeout: str | None
    replicas: int | None
    wal_bytes: int
    backlog: str
    chunk_cache_bytes: int
    scrub_rate: int | None
    mds_listen: str | None
    grpc_listen: str | None
    chunkserver_listen: str | None
    allow_remote: bool
    group: str | None
    metrics: Endpoint | None
    log_level: str = "info"
    identity: Identity | None = None
    """Of the servers. `claim` finds it if they listen on TCP."""
    fs_listen: str | None = None
    fair_admission: bool = True
    nbd_tls: Tls | None = None
    chunkserver: bool | None = None
    """False: only linked volumes are served. None: `claim` takes the choice of the last start."""
    web: str | None = None
    """The web server's address. "": the configured or default one; None: it does not run."""
    config: Path | None = None
    """The configuration file, for the web server."""

    @property
    def listeners(self) -> dict[str, str]:
        """The addresses that were given for the MDS and the chunkservers, by option."""
        options = {
            "--mds-listen": self.mds_listen,
            "--grpc-listen": self.grpc_listen,
            "--chunkserver-listen": self.chunkserver_listen,
        }
        return {option: address for option, address in options.items() if address is not None}


def default_folder() -> Path:
    """Where the data goes when nothing is said: the system's place for root, else the user's."""
    if os.geteuid() == 0:
        return Path("/var/lib/copygate")
    home = os.environ.get("XDG_DATA_HOME") or "~/.local/share"
    return Path(home).expanduser() / "copygate"


def parse_volume(text: str) -> tuple[str, int | None]:
    """Reads NAME:SIZE, or NAME for a volume that exists already."""
    name, colon, size = text.rpartition(":")
    if not colon:
        return text, None
    if not name or not size:
        raise InvalidArgumentError(
            f"--volume {text} is not NAME:SIZE", hint="write it as --volume vol1:10G"
        )
    return name, parse_size(size)


@contextlib.contextmanager
def claim(plan: Plan, named_identity: str | None = None) -> Iterator[Plan]:
    """Checks the plan, then creates and locks its data directory. An invalid plan creates nothing.

    Yields the plan with an absolute directory, a normalized portal and its identity.
    """
    folder = plan.folder.expanduser().absolute()
    if plan.chunkserver is None:
        plan = replace(plan, chunkserver=not filestat.exists(folder / NO_CHUNKSERVER))
    if not plan.chunkserver:
        _check_no_chunkserver(plan, folder)
    _check_volumes(plan, is_new=not filestat.exists(folder / "mds"))
    identity = _identity(plan, named_identity)
    for option, address in plan.listeners.items():
        parse_listen(address, option, allow_remote=plan.allow_remote or identity is not None)
    if plan.replicas is not None and plan.chunkserver_listen is not None:
        chunkservers.addresses(plan.chunkserver_listen, plan.replicas)
    if plan.fs_listen is not None:
        _check_fs_listen(plan, identity)
    portal = None if plan.iscsi is None else _check_iscsi(plan.iscsi, plan.allow_remote)
    if plan.nbd:
        parse_nbd(plan.nbd, "--nbd", allow_remote=plan.allow_remote or plan.nbd_tls is not None)
    with exclusive(make_folder(folder, "the data directory"), "the data directory"):
        if plan.chunkserver:
            (folder / NO_CHUNKSERVER).unlink(missing_ok=True)
        else:
            (folder / NO_CHUNKSERVER).touch()
        yield replace(plan, folder=folder, iscsi=portal, identity=identity)


def _check_no_chunkserver(plan: Plan, folder: Path) -> None:
    if any(filestat.is_dir(path) for path in filestat.matching(folder, "chunkserver*")):
        raise InvalidArgumentError(
            f"--no-chunkserver: {folder} has a chunkserver, whose volumes would be unavailable",
            hint="use --chunkserver, which also serves linked volumes, or another --data",
        )
    options = {
        "--replicas": plan.replicas,
        "--chunkserver-listen": plan.chunkserver_listen,
        **{f"the size in --volume {name}": size for name, size in plan.volumes},
    }
    for option, value in options.items():
        if value is not None:
            raise InvalidArgumentError(
                f"{option} needs a chunkserver, and this gateway has none",
                hint="omit it and use `copygate volume link`, or start with --chunkserver",
            )


def _identity(plan: Plan, named: str | None) -> Identity | None:
    """Servers on Unix sockets need none, and ignore one that may be for another cluster."""
    given = [parse_endpoint(text, option, any_port=True) for option, text in plan.listeners.items()]
    if plan.fs_listen is not None:
        given.append(parse_endpoint(plan.fs_listen, "--fs-listen", any_port=True))
    if all(endpoint.is_unix for endpoint in given):
        return None
    identity = choose_identity(named, given)
    if identity is not None and "mds" not in identity.roles:
        raise ConfigError(
            f"the identity {identity.name} does not have the role mds",
            context={"folder": identity.directory},
            hint="give --identity a directory with the roles mds and chunkserver, or none",
        )
    return identity


def _check_volumes(plan: Plan, *, is_new: bool) -> None:
    names = [name for name, _ in plan.volumes]
    if doubled := sorted({name for name in names if names.count(name) > 1}):
        raise InvalidArgumentError(f"--volume {doubled[0]} is given twice", hint="give it once")
    for name, size in plan.volumes:
        if size is None and is_new:
            raise no_size(name, plan)


def _check_fs_listen(plan: Plan, identity: Identity | None) -> None:
    if plan.mds_listen is None:
        raise InvalidArgumentError(
            "--fs-listen requires --mds-listen", hint="mounts find the service through the MDS"
        )
    addresses.choose(
        plan.fs_listen,
        None,
        option_of(identity),
        allow_remote=plan.allow_remote,
        option="--fs-listen",
    )


def _check_iscsi(text: str, allow_remote: bool) -> str:
    """Checks --iscsi before anything is started; "" stands for the default portal."""
    find_tgtd()
    find_module()
    if not text:
        return text
    portal = rules.check_portal(text)
    parse_listen(portal, "--iscsi", allow_remote=allow_remote)
    return portal


def no_size(name: str, plan: Plan) -> InvalidArgumentError:
    """The error for a volume that does not exist and has no size in the plan."""
    hint = f"to create it, give its size: --volume {name}:10G"
    if plan.chunkserver is False:
        hint = f"start without it, then run: copygate volume link {name} rbd:POOL/IMAGE"
    return InvalidArgumentError(f"--volume {name}: the volume does not exist", hint=hint)
