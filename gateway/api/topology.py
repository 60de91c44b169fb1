# SPDX-License-Identifier: BSD-3-Clause
"""The pools, zones and servers of a cluster as a TOML file."""

import difflib
import json
import os
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, BinaryIO

from gateway.base.session import Session
from gateway.errors import ConfigError
from gateway.proto.cluster_pb2 import Topology
from gateway.redundancy import two_replicas_warning
from gateway.textfile import read_text

FILE_MAX = 16 << 20

_POOL: dict[str, type] = {"name": str, "replicas": int, "copysets": int, "scatter-width": int}
_DISK: dict[str, type] = {"data": str, "zone": str, "pool": str}
_SERVER: dict[str, type] = {"name": str, "zone": str, "pool": str, "disk": list}
_NAMES: dict[type, str] = {
    str: "a string",
    int: "an integer",
    list: "an array of tables, such as [[server.disk]]",
}
_UINT32_MAX = (1 << 32) - 1


@dataclass(frozen=True, slots=True)
class TopologyChanges:
    """The differences between a file and the cluster, one sentence each."""

    changes: tuple[str, ...]
    warnings: tuple[str, ...] = ()


def current(session: Session) -> str:
    """Returns the cluster's topology as TOML, which apply() accepts."""
    return render(session.run(lambda mds: mds.topology()))


def apply(
    session: Session, file: str | os.PathLike[str] | BinaryIO, *, dry_run: bool = False
) -> TopologyChanges:
    """Applies a topology file, given as a path or opened in binary mode.

    Anything that the file does not name stays unchanged. With `dry_run`, the changes are only
    reported. Raises ConfigError if the file is invalid.
    """
    text = read_text(file, "the topology", FILE_MAX)
    try:
        wanted = parse(text)
    except ConfigError as error:
        name = file if isinstance(file, str | os.PathLike) else "-"
        error.context = {"file": name, **error.context}
        raise
    existing = {pool.name: pool.replicas for pool in session.run(lambda mds: mds.topology()).pools}
    warnings = (
        two_replicas_warning(pool.name, pool.replicas or existing["default"])
        for pool in wanted.pools
        if pool.name not in existing
    )
    changes = session.run(lambda mds: mds.apply_topology(wanted, look=dry_run))
    return TopologyChanges(tuple(changes), tuple(filter(None, warnings)))


def parse(text: str) -> Topology:
    """What a file declares. Raises ConfigError for anything that is not known."""
    try:
        tables = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError("the topology is not valid TOML", hint=str(error)) from error
    _check_keys("the topology", tables, {"pool": list, "server": list})
    found = Topology()
    for fields in _each("pool", tables, _POOL, "name"):
        found.pools.add(**{key.replace("-", "_"): value for key, value in fields.items()})
    for fields in _each("server", tables, _SERVER, "name"):
        disks = [
            Topology.Disk(**disk)
            for disk in _each("disk", fields, _DISK, "data", f"server {fields['name']}: ")
        ]
        fields.pop("disk", None)
        found.servers.add(**fields, disks=disks)
    return found


def _each(
    kind: str, tables: Mapping[str, Any], known: Mapping[str, type], name: str, where: str = ""
) -> Iterator[dict[str, Any]]:
    """The tables of an array, checked."""
    for number, table in enumerate(tables.get(kind, []), 1):
        title = f"{where}{kind} {number}"
        if not isinstance(table, dict):
            raise ConfigError(f"{title} is not a table", hint=f"write it as [[{kind}]]")
        if isinstance(table.get(name), str):
            title = f"{where}{kind} {table[name]}"
        _check_keys(title, table, known)
        if not table.get(name):
            raise ConfigError(f"{title} has no {name}", hint=f'add a line: {name} = "..."')
        yield dict(table)


def _check_keys(title: str, table: Mapping[str, Any], known: Mapping[str, type]) -> None:
    for key, value in table.items():
        if key not in known:
            near = difflib.get_close_matches(key, known, n=1)
            hint = f"did you mean {near[0]}?" if near else f"valid keys: {', '.join(known)}"
            raise ConfigError(f"{title}: unknown key {key!r}", hint=hint)
        wanted = known[key]
        if not isinstance(value, wanted) or isinstance(value, bool):
            raise ConfigError(f"{title}: {key} must be {_NAMES[wanted]}, not {value!r}")
        if isinstance(value, int) and not 0 <= value <= _UINT32_MAX:
            raise ConfigError(f"{title}: {key} is out of range: {value}")


def render(topology: Topology) -> str:
    """As a file; parse() gives the same again."""
    parts = []
    for pool in topology.pools:
        parts.append(_table("pool", pool, _POOL))
    for server in topology.servers:
        parts.append(_table("server", server, _SERVER))
        parts += [_table("server.disk", disk, _DISK) for disk in server.disks]
    return "\n".join(parts)


def _table(title: str, message: Any, keys: Mapping[str, type]) -> str:
    lines = [f"[[{title}]]"]
    for key, kind in keys.items():
        field = key.replace("-", "_")
        if kind is not list and message.HasField(field):
            # JSON's strings are TOML's, but for DEL.
            value = json.dumps(getattr(message, field), ensure_ascii=False).replace(
                "\x7f", "\\u007f"
            )
            lines.append(f"{key} = {value}")
    return "\n".join(lines) + "\n"
