# SPDX-License-Identifier: BSD-3-Clause
"""Gathers the facts for the planner. It changes nothing."""

import contextlib
import errno
import importlib.util
import os
import secrets
import shutil
import socket
import sys
import time
import tomllib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from gateway import config, filestat
from gateway.api.copysets import Copysets
from gateway.api.users import Users
from gateway.base import token as token_text
from gateway.base.session import Session
from gateway.chunkserver.identity import Identity
from gateway.chunkserver.rejoin import disk_of
from gateway.client import listed
from gateway.daemon import data_disk
from gateway.errors import (
    AccessError,
    ConfigError,
    CopygateError,
    ForeignError,
    NotFoundError,
    UnavailableError,
)
from gateway.health import health
from gateway.iscsi import launch
from gateway.iscsi.export_records import list_exports
from gateway.network.files import End
from gateway.network.obstacles import Obstacle
from gateway.rpc import resolve
from gateway.rpc.endpoint import parse_endpoint
from gateway.security.identity import PEM_FILE
from gateway.setup import addresses, layout, state, systemd, witness
from gateway.setup.etcd import client as etcd
from gateway.setup.etcd import repair as etcd_repair
from gateway.setup.etcd import version as etcd_version
from gateway.setup.from_disks import actions as from_disks_actions
from gateway.setup.model import (
    FS_PORT,
    MDS_PORT,
    WEB_PORT,
    Cluster,
    Facts,
    Machine,
    Place,
    Remote,
    Request,
    Tables,
)
from gateway.textfile import read_text
lazy from gateway.network import interfaces

_FILES = (
    *(layout.ENVIRONMENT, layout.UP_GATEWAY, f"{layout.ETC}/*.env", f"{layout.ETC}/etcd/*"),
    *(f"{layout.ETC}/shared/*", f"{layout.UNITS}/copygate*.d/{layout.DROP_IN}", listed.FILE),
)


def observe(request: Request, *, asks_cluster: bool = True) -> Facts:
    local, files = state.load(), _files()
    tables = configuration()
    for table, key in layout.SHARED:
        values = {**tables.get(table, {}), **request.settings.get(table, {})}
        if table in request.settings and (path := values.get(key)):
            files[path] = _shared_file(Path(path), key)
    machine, cached = local.machine, local.cluster
    if cached is None and (machine.is_founder if machine else not request.join):
        is_new = not (machine.adopts if machine else request.adopt)
        cached = Cluster(secrets=etcd.new_authority(), serves_web=is_new)
    address = machine.address if machine else request.address or _own_address(request, local.seeds)
    paths = [*request.disks, request.settings.get("backup", {}).get("target", "")]
    paths += [disk.data.removesuffix("/copygate") for disk in (machine.disks if machine else ())]
    identities = frozenset(
        n for n, path in state.IDENTITIES.items() if filestat.exists(path / PEM_FILE)
    )
    active = systemd.active_units()
    members = [one.uid for one in cached.servers] if cached else []
    position = members.index(machine.uid) if machine and machine.uid in members else 0
    is_fresh = machine is None or not machine.is_done or witness.grows(machine, request)
    has_address = addresses.is_usable(address)
    sources = addresses.sources(cached) if has_address else ()
    second = request.second_address or ""
    has_second = addresses.is_usable(second)
    may_repair = request.repairs and not is_fresh
    server = cached.server(machine) if machine and cached and cached.has_own_etcd else None
    return Facts(
        fresh=Machine(socket.gethostname(), address, secrets.token_hex(4)),
        command=str(Path(sys.prefix, "bin/copygate")),
        machine=machine,
        applied=local.applied,
        cached=cached,
        remote=_remote(request, local, identities) if asks_cluster else None,
        has_joined=bool(local.seeds),
        identities=identities,
        config=tables,
        files=files,
        places=dict(places(paths if is_fresh or request != Request() else ())),
        stores=frozenset(name for name, path in state.STORES.items() if filestat.exists(path)),
        active_units=active,
        has_mounts=is_fresh and any(one.kind == "fuse.copygate" for one in data_disk.mounts()),
        busy_ports=frozenset(busy_ports(address) if is_fresh or request.disks else ()),
        has_address=has_address,
        has_second_address=has_second,
        second_obstacle=second_obstacle(address, second) if has_address and has_second else None,
        missing_packages=frozenset(_missing_packages() if is_fresh else ()),
        lacks_etcd_member=bool(
            may_repair and server and cached and etcd_repair.lacks_member(server, cached)
        ),
        backups={p: from_disks_actions.cluster_of(Path(p)) for p in request.backups if not machine},
        now_s=int(time.time()),
        etcd_certificate_is_due=etcd.is_due(
            files.get(layout.ETCD_PEM), position, datetime.now(UTC), sources
        ),
        etcd_version=etcd_version.installed() if is_fresh else None,
        stale_units=tuple(unit for unit in (layout.MDS, layout.FS) if _is_stale(unit, active)),
    )


def second_obstacle(address: str, second: str) -> Obstacle | None:
    is_same_version = resolve.family_of(address) == resolve.family_of(second)
    return interfaces.inspect(End(address, second)) if is_same_version else None


def observe_despite_denial() -> Facts:
    """For an operation that revokes this machine's identity, or follows its revocation."""
    try:
        return observe(Request())
    except AccessError, ForeignError:
        return observe(Request(), asks_cluster=False)


def configuration() -> Tables:
    """The values as they are written in the file."""
    if not filestat.exists(path := Path(layout.CONFIG)):
        return {}
    config.load(path)  # for its errors
    return tomllib.loads(read_text(path, "the configuration file"))


def _files() -> dict[str, str]:
    found = (path for pattern in (layout.CONFIG, *_FILES) for path in Path("/").glob(pattern[1:]))
    # The units' user could link the file in its own directory to one that only root may read.
    safe = (
        path for path in found if not (str(path) == layout.UP_GATEWAY and filestat.is_symlink(path))
    )
    return {str(path): read_text(path, str(path)) for path in safe if filestat.is_file(path)}


def _shared_file(path: Path, key: str) -> str:
    if key == "alert_url_file":
        return read_text(path, "the file of alert URLs")
    try:
        return path.read_bytes().decode()
    except UnicodeDecodeError:
        raise ConfigError(f"{key} must be a text file in UTF-8", context={"file": path}) from None


def _own_address(request: Request, seeds: Sequence[str]) -> str:
    """The address towards the cluster, or else the machine's only one. Empty if there is none."""
    for server in token_text.decode(request.token).addresses if request.token else seeds:
        return resolve.source_towards(resolve.resolve(parse_endpoint(server))[0])
    found = [one for one in addresses.own() if one != request.second_address]
    found = [one for one in found if ":" not in one] or found
    return found[0] if len(found) == 1 else ""


def busy_ports(address: str) -> Iterator[int]:
    own = address if addresses.is_usable(address) else "127.0.0.1"
    ports = (*range(MDS_PORT, FS_PORT + 1), WEB_PORT)
    for host, port in (*((own, port) for port in ports), ("127.0.0.1", WEB_PORT)):
        with socket.socket(resolve.family_of(host)) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError as error:
                if error.errno == errno.EADDRINUSE:
                    yield port


def places(paths: Sequence[str]) -> Iterator[tuple[str, Place]]:
    if not (paths := [path for path in paths if path.startswith("/")]):
        return
    present, at_boot = data_disk.mounts(), {one.target for one in data_disk.mounts(fstab=True)}
    for text in paths:
        if not filestat.is_dir(path := Path(text)):
            yield text, Place(is_directory=False)
            continue
        mount, data = data_disk.mount_of(path.resolve(), present), path / "copygate"
        is_persistent = mount.target in {Path("/"), *at_boot} or _has_unit(mount.target)
        has_data = filestat.exists(data) and (not filestat.is_dir(data) or any(data.iterdir()))
        free = shutil.disk_usage(path).free
        place = Place(True, str(mount.target), mount.kind, is_persistent, has_data, free)
        with contextlib.suppress(CopygateError):
            place = replace(place, disk=disk_of(data), cluster=Identity(data).record.cluster_uuid)
        with contextlib.suppress(OSError, ValueError):
            place = replace(place, gave_up=tuple((data / state.GAVE_UP).read_text().split()))
        yield text, place


def _has_unit(target: Path) -> bool:
    with contextlib.suppress(CopygateError):
        return systemd.systemctl("is-enabled", "--", data_disk.mount_unit(target)) == "enabled\n"
    return False


def _missing_packages() -> Iterator[str]:
    if not filestat.exists(Path("/usr/bin/etcd")):
        yield "etcd-server"
    if importlib.util.find_spec("fastapi") is None:
        yield "copygate[web]"
    try:
        launch.find_tgtd()
        launch.find_module()
    except CopygateError:
        yield "copygate-tgt"


def _is_stale(unit: str, active: frozenset[str]) -> bool:
    if unit not in active or not os.path.exists(layout.ETCD_PEM):  # noqa: PTH110
        return False
    written_s = int(Path(layout.ETCD_PEM).stat().st_mtime)
    return 0 < systemd.started_s(unit) < written_s <= time.time()


def _remote(request: Request, local: state.Local, identities: frozenset[str]) -> Remote | None:
    """None if the cluster does not answer, and the local copy of its record may do."""
    if not (local.servers and identities & {"token", "machine"}):
        return None
    machine = local.machine
    if machine and machine.given_up_by:  # a denial would hide the advice for this server
        return None
    try:
        with state.session(local.servers, "token", "machine") as mds:
            cluster, ahead_s = state.fetch(mds)
        remote = Remote(cluster, clock_ahead_s=ahead_s)
        is_settled = machine and (machine.is_done or machine.is_founder)
        if is_settled and not (request.remove or witness.grows(machine, request)):
            return remote
        if not cluster.servers:
            raise NotFoundError(
                "this cluster was not made by `copygate setup`",
                hint="add the machine by hand: copygate manual reference/cluster-by-hand",
            )
        with state.session(
            [one.mds for one in cluster.metadata_servers], "token", "admin", "machine"
        ) as mds:
            remote = replace(remote, status=health.status(mds))
            if "token" in identities and not (machine and cluster.server(machine)):
                remote = replace(remote, etcd_versions=etcd_version.of_servers(cluster))
            return _with_details(remote, mds) if identities & {"token", "admin"} else remote
    except UnavailableError:
        if machine is None:
            raise
        return None


def _with_details(remote: Remote, admin: Session) -> Remote:
    if remote.cluster.rebuilding:  # the metadata server lists nothing yet
        return remote
    exports = (entry.record for entry in list_exports(admin)[1])
    return replace(
        remote,
        copysets=tuple(Copysets(admin).list()),
        disks={one.uuid: one.id for one in admin.status().chunkservers},
        machines=frozenset(one.name for one in Users(admin).list() if "chunkserver" in one.roles),
        gateways=frozenset(one.gateway for record in exports for one in record.gateways),
    )
