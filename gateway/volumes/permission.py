# SPDX-License-Identifier: BSD-3-Clause
"""Asks the MDS whether a volume's state permits an operation that a client carries out."""

import contextlib

from gateway import unfinished, volume_rules
from gateway.base.session import Session
from gateway.client._requests import check_request
from gateway.errors import BusyError, InvalidArgumentError, NotFoundError, UnsupportedError
from gateway.proto import nameserver2_pb2 as ns
from gateway.volume_rules import Operation, State
from gateway.volumes.names import volume_path
lazy from gateway.proto.export_pb2 import ListExportsRequest


def check(session: Session, name: str, operation: Operation, *, hint: str = "") -> None:
    """Raises the MDS's refusal, or NotFoundError. `hint` is for a refusal that is not temporary."""
    path = volume_path(name)
    try:
        reply = session.call(check_request(path, operation.name))
        if not reply.checked:
            _check_here(session, path, reply.fileInfo, operation)
    except InvalidArgumentError as error:
        error.hint = error.hint or hint
        raise
    # The MDS leaves the clones of CurveBS's tools to those tools, but they have no usable data yet.
    is_cloning = unfinished.operation_of(reply.fileInfo) == unfinished.CLONE
    if is_cloning and State.UNFINISHED in dict(volume_rules.refusing(operation)):
        raise BusyError(unfinished.explain(path, unfinished.CLONE))


def check_if_exists(session: Session, name: str, operation: Operation) -> None:
    """As `check`, but the name may be free."""
    with contextlib.suppress(NotFoundError):
        check(session, name, operation)


def exporter(session: Session, path: str) -> str:
    """The name of the iSCSI target that exports a volume, or ""."""
    try:
        records = [entry.record for entry in session.call(ListExportsRequest()).exports]
    except UnsupportedError:
        return ""
    return next((r.iqn for r in records if any(lun.volume == path for lun in r.luns)), "")


def _check_here(session: Session, path: str, info: ns.FileInfo, operation: Operation) -> None:
    """For CurveBS: applies the table to what a client can see."""
    for state, status in volume_rules.refusing(operation):
        reason = volume_rules.recorded_reason(state, path, info, operation)
        if state is State.EXPORTED and (iqn := exporter(session, path)):
            reason = volume_rules.explain_export(path, iqn, operation)
        if reason:
            kind = BusyError if status == volume_rules.BUSY else InvalidArgumentError
            raise kind(reason, details={"code": ns.StatusCode.Name(status)})
