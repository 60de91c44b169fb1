# SPDX-License-Identifier: BSD-3-Clause
"""The recent events in the audit log of the leading MDS."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from itertools import islice
from typing import Any

from gateway.errors import InvalidArgumentError
lazy from gateway.api.audit_words import summary
lazy from gateway.base.session import Session
lazy from gateway.proto.web_pb2 import ListAuditEventsRequest

EVENTS_MAX = 1000
_ALL_LINES = 1 << 20
_INTERNAL_IN_0_7 = frozenset(
    {
        *(
            "OpenFile",
            "IncreaseFileEpoch",
            "SetState",
            "UpdateLink",
            "SetAttributes",
            "AuthorizeIo",
        ),
        *("RegisterChunkserver", "Renew", "Reissue", "SetSetup", "CopySnapshot", "FenceMove"),
    }
)
"""Its lines do not say whether a daemon has called."""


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
    summary: str = ""
    """The action and what it has changed, for people. The wording can change."""
    volumes: tuple[str, ...] = ()
    """All volumes or directories that the action concerns."""
    internal: bool = False
    """It is the routine work of a daemon."""

    @property
    def who(self) -> str:
        """The user. At a login, `user` is the web server's."""
        if self.action in ("LogIn", "RedeemLink"):
            return str(self.details.get("login_of", "(unknown)"))
        return self.user or ""

    @property
    def origin(self) -> str:
        """Where the call came from."""
        if "login" in self.details:
            return f"web login {self.details['login']}"
        return str(self.details.get("arguments", {}).get("client_address") or self.address or "")

    @property
    def outcome(self) -> str:
        """One of ok, unknown, failed and refused."""
        return self.result or ("ok" if self.event == "change" else "refused")


def recent_events(
    session: Session, search: str = "", limit: int = 100, *, internal: bool = False
) -> list[AuditEvent]:
    """The events that show `search` in any letter case, newest first."""
    if not 1 <= limit <= EVENTS_MAX:
        raise InvalidArgumentError(f"the limit must be between 1 and {EVENTS_MAX}, not {limit}")
    if not search.isprintable():
        raise InvalidArgumentError("the search text must be printable")
    # The MDS could search only the stored lines, which lack the words that users see.
    lines = session.call(ListAuditEventsRequest(limit=_ALL_LINES)).lines
    events = (parse_event(line) for line in lines)
    found = (e for e in events if (internal or not e.internal) and _matches(e, search.casefold()))
    return [*islice(found, limit)]


def parse_event(line: str) -> AuditEvent:
    record: dict[str, Any] = json.loads(line)
    record.pop("daemon", None)
    words, volumes = summary(record), _volumes(record)
    if record["event"] == "suppressed":
        words = f"{record.get('refusals')} further refusals were not recorded"
    is_internal = record.pop("internal", _was_internal(record))
    record.pop("volumes", None)
    keys = ("action", "user", "address", "volume", "result", "reason")
    texts = {key: record.pop(key, None) or None for key in keys}
    moment, event = datetime.fromisoformat(record.pop("time")), record.pop("event")
    return AuditEvent(
        moment, event, details=record, summary=words, volumes=volumes, internal=is_internal, **texts
    )


def _was_internal(record: dict[str, Any]) -> bool:
    is_job = record.get("arguments", {}).get("kind") == "job"
    return record["event"] == "change" and (is_job or record.get("action") in _INTERNAL_IN_0_7)


def _volumes(record: dict[str, Any]) -> tuple[str, ...]:
    arguments = record.get("arguments", {})
    first = record.get("before", {}).get("path") or record.get("volume")
    named = record.get("volumes", arguments.get("volumes")) or (
        first,
        arguments.get("newFileName"),
        *arguments.get("others", ()),
    )
    return tuple(dict.fromkeys(filter(None, named)))


def _matches(event: AuditEvent, text: str) -> bool:
    """Also finds the method's name, and a whole value that is not shown, such as an ID."""
    shown = (event.who, event.origin, event.summary, *event.volumes, event.outcome, event.reason)
    stored = (f"{event.time:%Y-%m-%dT%H:%M:%S %Y-%m-%d %H:%M:%S}", event.action, event.volume)
    if any(text in one.casefold() for one in (*shown, *stored, event.address) if one):
        return True
    return text in _values([event.event, event.user, event.details])


def _values(value: object) -> Iterator[str]:
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _values(item)
    elif isinstance(value, str):
        yield value.casefold()
