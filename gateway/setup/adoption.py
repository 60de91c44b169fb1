# SPDX-License-Identifier: BSD-3-Clause
"""Moves the metadata of a stopped copygate.service to etcd."""

from pathlib import Path

from gateway import config, filestat
from gateway.base.loop import wait
from gateway.base.progress import NoticeCallback
from gateway.daemon.folder import exclusive
from gateway.fs.service import server as file_service
from gateway.mds.store import backup, migration
from gateway.rpc.etcd import EtcdConfig
from gateway.setup import layout
from gateway.setup.model import DATA

TAKE_OVER = "file systems with data in S3 or a directory now need `copygate fs take-over`"
_STORES = {"mds": backup.STORE, "fs": file_service.STORE}
"""By the table, which is also the directory."""
_PREFIXES = {"mds": "copygate", "fs": "copygate-fs"}
_FILE_KEYS = ("etcd_ca", "etcd_cert", "etcd_key", "etcd_password_file")


def etcd_of(table: str) -> tuple[EtcdConfig, str]:
    """The etcd that this table of the configuration names, and the prefix."""
    values = config.load(Path(layout.CONFIG))[table]
    paths = {key: Path(values[key]) for key in _FILE_KEYS if key in values}
    etcd = EtcdConfig(
        tuple(url.strip() for url in values["etcd"].split(",")),
        paths.get("etcd_ca"),
        paths.get("etcd_cert"),
        paths.get("etcd_key"),
        user=values.get("etcd_user"),
        password_file=paths.get("etcd_password_file"),
    )
    return etcd, values.get("etcd_prefix", _PREFIXES[table])


def move_to_etcd(notice: NoticeCallback) -> None:
    """Each file is verified against etcd before it is renamed, so this can be repeated."""
    for table, name in _STORES.items():
        if not filestat.exists(store := DATA / table / name):
            continue
        with exclusive(store.parent, "the metadata's directory"):
            wait(migration.to_etcd(store, *etcd_of(table)))
            notice(f"the former metadata is kept as {backup.rename(store)}")
        if table == "fs":
            notice(TAKE_OVER)
