# SPDX-License-Identifier: BSD-3-Clause
"""Puts the difference between two records of an export into words, for the audit log. Pure.

Secrets are only compared.
"""

from collections.abc import Iterable, Iterator

from gateway.mds.volumes.exported import path_of
from gateway.proto.iscsi_pb2 import ExportLun, ExportRecord

_SWITCHES = {
    "anyone": ("admit anyone", "no longer admit anyone"),
    "discovery_chap": ("require CHAP for discovery", "allow discovery without CHAP"),
}


def describe(old: ExportRecord, new: ExportRecord) -> tuple[list[str], list[str]]:
    """The changes, and the volumes that they concern. An absent record is an empty one."""
    before, after = ({path_of(lun): lun for lun in one.luns} for one in (old, new))
    of_luns = {
        path: found
        for path in after | before
        if (found := [*_of_lun(path.removeprefix("/"), before.get(path), after.get(path))])
    }
    of_target = [*_of_paths(old, new), *_of_access(old, new)] if after else []
    changes = [change for found in of_luns.values() for change in found] + of_target
    return changes, [*(of_luns | after if of_target else of_luns or after)]


def _of_lun(name: str, old: ExportLun | None, new: ExportLun | None) -> Iterator[str]:
    if new is None:
        yield f"remove LUN {old.lun if old else ''} ({name})"
        return
    if old is None:
        yield f"add LUN {new.lun} ({name})"
        old = ExportLun(lun=new.lun, exclusive=True, block_size=new.block_size)
    if old.lun != new.lun:
        yield f"move {name} from LUN {old.lun} to LUN {new.lun}"
    if old.read_only != new.read_only:
        yield f"make {name} {'read-only' if new.read_only else 'writable'}"
    if old.exclusive != new.exclusive:
        yield f"admit {'one host' if new.exclusive else 'several hosts'} to {name}"
    if (old.block_size or 512) != (new.block_size or 512):
        yield f"set the block size of {name} to {new.block_size or 512}"
    if old.timeout != new.timeout:
        yield f"set the timeout of {name} to {new.timeout or 'the default'}"


def _of_paths(old: ExportRecord, new: ExportRecord) -> Iterator[str]:
    if old.floating != new.floating:
        verb = "set" if new.floating else "remove"
        yield f"{verb} floating address {new.floating or old.floating}"
    before = {one.gateway: one for one in old.gateways}
    for entry in new.gateways:
        name, portals, was = entry.gateway, _listed(entry.portals), before.pop(entry.gateway, None)
        if was is None:
            yield f"add gateway {name} at {portals}"
            continue
        if was.portals != entry.portals:
            yield f"move gateway {name} from {_listed(was.portals)} to {portals}"
        if was.group != entry.group:
            yield f"put gateway {name} in group {entry.group}"
        if was.address != entry.address and entry.address:
            yield f"set the own address of gateway {name} to {entry.address}"
    yield from (f"remove gateway {name}" for name in before)


def _of_access(old: ExportRecord, new: ExportRecord) -> Iterator[str]:
    if added := set(new.acl) - set(old.acl):
        yield f"allow {'' if old.acl else 'only '}initiator {_listed(added)}"
    if removed := set(old.acl) - set(new.acl):
        yield f"remove initiator {_listed(removed)}" if new.acl else "allow any initiator"
    before, after = _accounts(old), _accounts(new)
    for account, secret in after.items():
        if account not in before:
            yield f"add {account}"
        elif secret != before[account]:
            yield f"change the secret of {account}"
    yield from (f"remove {account}" for account in before if account not in after)
    for field, (on, off) in _SWITCHES.items():
        if getattr(old, field) != getattr(new, field):
            yield on if getattr(new, field) else off


def _accounts(record: ExportRecord) -> dict[str, bytes]:
    users = {record.chap_user: record.chap_secret} | {
        a.user: a.secret for a in record.more_accounts
    }
    found = {f"CHAP account {user}": secret for user, secret in users.items() if user}
    if record.mutual_user:
        found[f"mutual CHAP account {record.mutual_user}"] = record.mutual_secret
    return found


def _listed(items: Iterable[str]) -> str:
    return ", ".join(sorted(items))
