# SPDX-License-Identifier: BSD-3-Clause
"""Moves the metadata of a stopped copygate.service to etcd."""

from __future__ import annotations

from pathlib import Path

from gateway import config
from gateway.base.loop import wait
from gateway.base.progress import NoticeCallback
from gateway.daemon.folder import exclusive
from gateway.fs.service import server as file_service
from gateway.mds.store import backup, migration
from gateway.rpc.etcd import EtcdConfig
from gateway.setup import layout
from gateway.setup.model import DATA

_STORES = (("mds", backup.STORE, "copygate"), ("fs", file_service.STORE, "copygate-fs"))
"""The table, which is also the directory; the file; the default prefix in etcd."""
_FILE_KEYS = ("etcd_ca", "etcd_cert", "etcd_key", "etcd_password_file")


def move_to_etcd(notice: NoticeCallback) -> None:
    """Each file is verified against etcd before it is renamed, so this can be repeated."""
    tables = config.load(Path(layout.CONFIG))
    for table, name, prefix in _STORES:
        if not (store := DATA / table / name).exists():
            continue
        values = tables[table]
        paths = {key: Path(values[key]) for key in _FILE_KEYS if key in values}
        etcd = EtcdConfig(
            tuple(url.strip() for url in values["etcd"].split(",")),
            paths.get("etcd_ca"),
            paths.get("etcd_cert"),
            paths.get("etcd_key"),
            user=values.get("etcd_user"),
            password_file=paths.get("etcd_password_file"),
        )
        with exclusive(store.parent, "the metadata's directory"):
            wait(migration.to_etcd(store, etcd, values.get("etcd_prefix", prefix)))
            notice(f"the former metadata is kept as {backup.rename(store)}")
        if table == "fs":
            notice("file systems with data in S3 or a directory now need `copygate fs take-over`")
