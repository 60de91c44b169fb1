# SPDX-License-Identifier: BSD-3-Clause
"""The CHAP accounts in an export's record. Pure."""

from collections.abc import Mapping

from gateway.proto.iscsi_pb2 import ExportRecord

ACCOUNTS_MAX = 128
"""An old and a new account for each node of the largest Windows cluster."""


def of(record: ExportRecord) -> dict[str, bytes]:
    """The secrets by user name, oldest account first. In a listed record they are empty."""
    first = {record.chap_user: record.chap_secret} if record.chap_user else {}
    return first | {one.user: one.secret for one in record.more_accounts}


def store(record: ExportRecord, accounts: Mapping[str, bytes]) -> None:
    for name in ("chap_user", "chap_secret", "more_accounts"):
        record.ClearField(name)
    for user, secret in accounts.items():
        if record.chap_user:
            record.more_accounts.add(user=user, secret=secret)
        else:
            record.chap_user, record.chap_secret = user, secret


def withdrawn(old: ExportRecord, new: ExportRecord) -> set[str]:
    """The users whose accounts a change removes, or gives another secret."""
    return {user for user, _ in of(old).items() - of(new).items()}


def withdraws_mutual(old: ExportRecord, new: ExportRecord) -> bool:
    before, after = ((one.mutual_user, one.mutual_secret) for one in (old, new))
    return bool(old.mutual_user) and before != after
