# SPDX-License-Identifier: BSD-3-Clause
"""The recent events in the audit log of the leading MDS."""

import json
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from gateway.errors import InvalidArgumentError
lazy from gateway.base.session import Session
lazy from gateway.proto.web_pb2 import ListAuditEventsRequest

EVENTS_MAX = 1000


@dataclass(frozen=True, slots=True)
class AuditEvent:
    """A line of the audit log; see `copygate manual monitoring`."""

    time: datetime
    event: str
    """One of change, refusal and suppressed."""
    action: str | None
    user: str | None
    address: str | None
    volume: str | None
    result: str | None
    reason: str | None
    details: dict[str, Any]
    """The other keys of the line."""


def recent_events(session: Session, search: str = "", limit: int = 100) -> list[AuditEvent]:
    """The events that contain `search` in any letter case, newest first."""
    if not 1 <= limit <= EVENTS_MAX:
        raise InvalidArgumentError(f"the limit must be between 1 and {EVENTS_MAX}, not {limit}")
    if not search.isprintable():
        raise InvalidArgumentError("the search text must be printable")
    response = session.call(ListAuditEventsRequest(search=search, limit=limit))
    return [_event(json.loads(line)) for line in response.lines]


def _event(record: dict[str, Any]) -> AuditEvent:
    record.pop("daemon", None)
    keys = ("action", "user", "address", "volume", "result", "reason")
    texts = {key: record.pop(key, None) or None for key in keys}
    moment, event = datetime.fromisoformat(record.pop("time")), record.pop("event")
    return AuditEvent(time=moment, event=event, details=record, **texts)
