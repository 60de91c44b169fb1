# SPDX-License-Identifier: BSD-3-Clause
"""Protects a server's copy of the metadata from an etcd that has lost data or has other data."""

import contextlib
import shlex
from dataclasses import dataclass
from pathlib import Path

from gateway import filestat
from gateway.errors import ConfigError, StorageError
from gateway.mds.store import Space, backup
from gateway.mds.store.leadership import INCOMPLETE, Keys
from gateway.mds.store.origin import Conflict, Origin, conflict
from gateway.rpc.etcd import EtcdClient, EtcdConfig


@dataclass(frozen=True, slots=True)
class Shared:
    """The metadata in etcd at one of etcd's revisions."""

    origin: Origin
    schema: bytes | None
    revision: int

    @classmethod
    async def read(cls, client: EtcdClient, keys: Keys) -> Shared:
        """Raises as EtcdClient does."""
        prefix = keys.record(Space.CLUSTER, b"")
        response = await client.read(prefix, keys.schema)
        records, schemas = (result.range.kvs for result in response.responses)
        origin = Origin.of_records({kv.key.removeprefix(prefix): kv.value for kv in records})
        schema = next((kv.value for kv in schemas if kv.key == keys.schema), None)
        return cls(origin, schema, response.header.revision)

    def conflict_with(self, copy: Origin) -> Conflict | None:
        """See origin.conflict."""
        return conflict(copy, self.origin, incomplete=self.schema == INCOMPLETE)


def origin_of_copy(path: Path) -> Origin:
    """The origin of a copy that no server has open; none if the file is missing or unreadable."""
    with contextlib.suppress(StorageError), backup.opened(path) as db:
        return Origin.of_database(db)
    return Origin()


def set_aside(path: Path, origin: Origin) -> Path:
    """Saves the copy under a name that depends on its content, once. Raises CopygateError."""
    aside = path.with_name(f"{path.name}.kept-{origin.cluster[:8]}-{origin.revision}")
    if not filestat.exists(aside):
        backup.copy(path, aside, verify=False)
    return aside


def explain(
    found: Conflict, copy: Origin, shared: Shared, file: Path, *, etcd: EtcdConfig, keys: Keys
) -> ConfigError:
    """The error that tells an operator how to resolve a conflict. ``file`` has the copy."""
    context: dict[str, object] = {"prefix": keys.prefix, "ours": copy.cluster}
    replace = ["--set-aside"] if shared.schema not in (None, INCOMPLETE) else []
    options = [*etcd.options(), "--etcd-prefix", keys.prefix]
    restore = shlex.join(["copygate", "mds", *options, "restore", *replace, str(file)])
    if file.name.startswith("filesystems"):  # of a file metadata service; the MDS refuses it
        restore = f"copygate manual recovery (restore the file system's metadata from {file})"
    if found is Conflict.FOREIGN:
        context["in etcd"] = shared.origin.cluster
        hint = (
            "check --etcd-prefix, --etcd and --data; only if the cluster in etcd was created by "
            f"mistake, stop its metadata servers and replace it: {restore}"
        )
    elif found is Conflict.INCOMPLETE:
        hint = f"wait for it or run it again; to return to this server's copy, run: {restore}"
    else:
        context["revision of the copy"] = copy.revision
        hint = f"check --etcd and --etcd-prefix; if etcd has lost data, run: {restore}"
    return ConfigError(found.value, context=context, hint=hint)
