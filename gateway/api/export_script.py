# SPDX-License-Identifier: BSD-3-Clause
"""The script that connects an initiator to an iSCSI export."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from gateway.api.export_state import find_export
from gateway.base.results import json_key
from gateway.base.session import Session
from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.iscsi import accounts
from gateway.iscsi import connect_script as scripts
from gateway.iscsi.export_records import list_exports
from gateway.volumes import namespace
lazy from gateway.iscsi.connect_script import Connection


@dataclass(frozen=True, slots=True)
class ConnectScript:
    """A script and the facts in it. It contains no secret."""

    volume: str
    system: str = field(metadata=json_key("for"))
    iqn: str
    lun: int
    serial: str
    read_only: bool
    portals: tuple[str, ...]
    multipath: bool
    chap_user: str | None
    mutual_user: str | None
    acl: tuple[str, ...]
    notes: tuple[str, ...]
    script: str


def generate(
    session: Session, path: str, system: str, addresses: Sequence[str], chap_user: str | None
) -> ConnectScript:
    """`system` is "windows" or "linux"."""
    if system not in ("windows", "linux"):
        raise InvalidArgumentError(f"unknown system '{system}'", hint="use windows or linux")
    serial = namespace.get(session, path).uuid.hex()
    record = find_export(list_exports(session)[1], path).record
    lun = next(lun for lun in record.luns if lun.volume == path)
    users = list(accounts.of(record))
    connection = scripts.Connection(
        iqn=record.iqn,
        lun=lun.lun,
        serial=serial,
        # A gateway runs on Linux, so a Windows initiator is always another host.
        portals=scripts.choose_portals(record, addresses, allow_loopback=system == "linux"),
        chap_user=_choose_user(users, chap_user),
        discovery_chap=record.discovery_chap,
        mutual_user=record.mutual_user,
        acl=tuple(record.acl),
        floating=bool(record.floating),
    )
    script = (scripts.windows_script if system == "windows" else scripts.linux_script)(connection)
    return ConnectScript(
        volume=path,
        system=system,
        iqn=connection.iqn,
        lun=connection.lun,
        serial=connection.serial,
        read_only=lun.read_only,
        portals=tuple(map(str, connection.portals)),
        multipath=connection.multipath,
        chap_user=connection.chap_user or None,
        mutual_user=connection.mutual_user or None,
        acl=connection.acl,
        notes=tuple(_notes(connection, has_addresses=bool(addresses), is_choice=len(users) > 1)),
        script=script,
    )


def _choose_user(users: Sequence[str], given: str | None) -> str:
    hint = f"Give --chap with one of: {', '.join(users)}." if users else "Omit --chap."
    if given and given not in users:
        raise NotFoundError(f"the target has no CHAP account {given}", hint=hint)
    if not given and len(users) > 1:
        raise InvalidArgumentError("the target has several CHAP accounts", hint=hint)
    return given or next(iter(users), "")


def _notes(connection: Connection, *, has_addresses: bool, is_choice: bool) -> list[str]:
    notes = []
    if is_choice:
        notes.append(
            f"The script logs in as {connection.chap_user}. A session that exists keeps its "
            "account, so log it out first to switch."
        )
    if not has_addresses and all(portal.is_loopback for portal in connection.portals):
        notes.append("The export has only loopback portals. Run the script on the gateway's host.")
    if connection.acl:
        notes.append(
            f"The export admits only these initiators: {' '.join(connection.acl)}. To admit "
            "another, run copygate iscsi export with one --acl for each old and new name."
        )
    return notes
