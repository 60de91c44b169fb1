# SPDX-License-Identifier: BSD-3-Clause
"""The steps that give a rebuilt cluster its metadata."""

import contextlib
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from gateway.api import recovery
from gateway.base.loop import wait
from gateway.base.session import Session
from gateway.daemon import data_disk
from gateway.errors import BusyError, CopygateError
from gateway.health import health
from gateway.mds.security import users
from gateway.mds.store import Space, backup, guard, migration, seal
from gateway.mds.store.view import ViewTransaction
from gateway.security.directory import SERVICE_USER
from gateway.setup import adoption, layout, state, systemd
from gateway.setup.actions import Actions, as_admin, patiently
from gateway.setup.etcd import repair as etcd_repair
from gateway.setup.last_server import actions as last_server_actions
from gateway.setup.model import DATA

_ACCEPTING = "copygate-fs-accept.service"


def cluster_of(path: Path) -> str:
    """The UUID in a backup of the MDS; empty for one of a file metadata service."""
    backup.check(path)
    return "" if backup.is_of_file_service(path) else guard.origin_of_copy(path).cluster


def restore(_: Actions, paths: Sequence[str], name: str) -> None:
    """Into the new etcd of the first machine, which has this name."""
    systemd.systemctl("stop", layout.MDS)
    for path in map(Path, paths):
        table = "mds" if cluster_of(path) else "fs"
        config, prefix = adoption.etcd_of(table)
        with tempfile.TemporaryDirectory(dir=state.DIRECTORY) as directory:
            backup.copy(path, file := Path(directory, path.name))
            if table == "mds":
                _delete_servers(file, name)
            patiently(lambda: wait(migration.to_etcd(file, config, prefix, replace=True)))  # noqa: B023


def _delete_servers(file: Path, own: str) -> None:
    """The keys of these users were lost with the servers, and the new ones need their names."""
    with backup.opened(file) as db:
        txn = seal.SealedTransaction(ViewTransaction(db), seal.Damage())
        for name in {own, *(one.name for one in users.scan(txn) if "mds" in one.roles)}:
            for user in (name, f"admin@{name}"):
                txn.delete(Space.USERS, user.encode())
        db.commit()


def launch(actions: Actions, unit: str) -> None:
    """For a unit that becomes ready only after a later step, or after one of the user's."""
    systemd.systemctl("enable", unit)
    systemd.systemctl("restart", "--no-block", unit)
    actions.record_start(unit)


def recover(actions: Actions, cluster: str) -> None:
    """Waits for every copyset, and so for the machines that have yet to join."""

    def attempt(admin: Session) -> recovery.Recovery:
        return recovery.recover_metadata(admin, cluster_uuid=cluster, notice=actions.notice)

    actions.notice(
        "if this waits for a forgotten disk, press Ctrl-C, and run on its machine: "
        "copygate recover from-disks --disk DIRECTORY, with --join if that has not joined; to "
        "abandon the rebuild, run on each machine: copygate machine reset"
    )
    last_server_actions.report(actions, as_admin(attempt))


def accept_files(actions: Actions) -> None:
    """Runs the file metadata service once with --accept-old-copy, if its backup was restored."""
    if not patiently(lambda: etcd_repair.stored("fs")).origin.exists:
        return
    with contextlib.suppress(CopygateError):  # that of an interrupted attempt
        systemd.systemctl("stop", _ACCEPTING)
    data_disk.prepare(DATA / "fs")
    command = [str(Path(sys.prefix, "bin/copygate")), "fs", "serve", "--accept-old-copy"]
    properties = [f"User={SERVICE_USER}", f"EnvironmentFile={layout.ENVIRONMENT}", "UMask=0077"]
    systemd.run(_ACCEPTING, properties, [*command, f"--data={DATA}/fs", f"--group={SERVICE_USER}"])

    def check(admin: Session) -> None:
        if not any(one.state == "leads" for one in health.status(admin).file_services):
            raise BusyError(
                "the file metadata service does not serve", hint=f"see: journalctl -u {_ACCEPTING}"
            )

    as_admin(check)
    systemd.systemctl("stop", _ACCEPTING)
    actions.notice(adoption.TAKE_OVER)
    actions.notice("check each file system: copygate fs check NAME --deep")
