# SPDX-License-Identifier: BSD-3-Clause
"""One run of the timer: mails the alerts and the daily report that are due.

Each recipient has a state and a mail of its own. So an address that the server refuses neither
loses its mail nor makes the others receive theirs again.
"""

import json
import logging
import socket
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from email.headerregistry import Address
from pathlib import Path

from gateway.base.results import to_json
from gateway.base.session import Session
from gateway.daemon import folder
from gateway.errors import CopygateError, OperationCancelledError, UnavailableError
from gateway.report import wording
from gateway.report.alerts import NO_REPORT, Alerts
from gateway.report.document import Document
from gateway.report.gather import gather_settled
from gateway.report.refusals import Refusals
from gateway.report.result import DailyReport, Fault
from gateway.report.smtp import Smtp
from gateway.security.identity import replace_file

log = logging.getLogger(__name__)

STATE_FILE, REFUSALS_FILE = "mail.json", "refusals.json"
_DIRECTORY = ("the report's state directory", "--state-dir")


@dataclass(frozen=True, slots=True)
class Mail:
    """A mail that the server has accepted."""

    to: str
    subject: str


@dataclass(frozen=True, slots=True)
class _Query:
    """The report with all known faults, or else the reason why there is none."""

    name: str
    result: DailyReport | Fault
    faults: Sequence[Fault] = ()
    error: CopygateError | None = None

    def document(self) -> Document:
        if isinstance(self.result, Fault):
            return wording.no_report(self.name, self.result)
        return wording.daily(self.result)


def mail_test(session: Session, smtp: Smtp, recipients: Sequence[Address]) -> list[Mail]:
    """Sends the daily report now. The timer's state does not change.

    If the cluster cannot be queried, the mail says so, and that error is then raised.
    """
    query = _query(session)
    document = query.document()
    document = replace(document, title=f"Test: {document.title}")
    for recipient in recipients:
        smtp.send(document, recipient)
    if query.error is not None:
        query.error.add_note("the test mail was sent, but without a report")
        raise query.error
    return [Mail(recipient.addr_spec, document.title) for recipient in recipients]


def mail_due(
    session: Session,
    smtp: Smtp,
    recipients: Sequence[Address],
    *,
    state_dir: Path,
    daily_at: timedelta,
    now: datetime,
) -> list[Mail]:
    """Tries every recipient, and then raises the first failure. Unsent mail stays in the state."""
    state_dir = folder.make_folder(state_dir, *_DIRECTORY)
    with folder.exclusive(state_dir, *_DIRECTORY):
        state = _State(state_dir / STATE_FILE, recipients)
        query, day = _query(session), str((now - daily_at).date())
        refusals = Refusals(state_dir / REFUSALS_FILE, smtp, now)
        sent, failures = [], []
        for recipient in recipients:
            try:
                for document in _due(state.alerts[recipient.addr_spec], query, day, now):
                    state.save(always=True)  # a mail that cannot be recorded would be repeated
                    refusals.send(document, recipient)
                    sent.append(Mail(recipient.addr_spec, document.title))
            except CopygateError as error:
                failures.append(error)
            state.save()
    for other in failures[1:]:
        log.error("%s", other)
    if failures:
        raise failures[0]
    return sent


def _due(alerts: Alerts, query: _Query, day: str, now: datetime) -> Iterator[Document]:
    """Yields the mails that are due. Each counts as sent when the caller requests the next one."""
    if isinstance(query.result, Fault):
        fault = alerts.observe_failure(query.result, now)
        query, daily = _Query(alerts.name or query.name, fault), f"{day} without a report"
    else:
        alerts.follow(query.result.cluster, query.name)
        alerts.observe(query.faults, now)
        daily = day
    if due := alerts.due(now):
        yield wording.alert(query.name, due, alerts.omitted, repeats=alerts.repeats(due, now))
        alerts.mark_sent(due, now)
    if alerts.daily not in (day, daily):
        yield query.document()
        alerts.daily = daily


def _query(session: Session) -> _Query:
    try:
        report, faults = gather_settled(session)
    except OperationCancelledError:
        raise
    except CopygateError as error:
        log.warning("cannot query the cluster: %s", error)
        what = "no MDS answers" if isinstance(error, UnavailableError) else "no report is possible"
        name = session.given_mds or session.mds_grpc or socket.gethostname()
        return _Query(name, Fault(NO_REPORT, f"{what}: {error}", error.hint or None), error=error)
    return _Query(report.name, report, faults)


class _State:
    """The file with each recipient's Alerts."""

    def __init__(self, path: Path, recipients: Sequence[Address]) -> None:
        self._path, self._saved = path, b""
        stored = {}
        try:
            self._saved = path.read_bytes()
            stored = {to: Alerts.from_json(one) for to, one in json.loads(self._saved).items()}
        except FileNotFoundError:
            pass
        except AttributeError, KeyError, TypeError, ValueError:
            log.warning("%s is damaged; the faults that last are mailed again", path)
        self.alerts = {to.addr_spec: stored.get(to.addr_spec, Alerts()) for to in recipients}
        # A mistyped address may have been corrected. Lasting faults are found again anyway.
        for former in stored.keys() - self.alerts.keys():
            if waiting := [fault for fault in stored[former].unsent if fault.ended]:
                log.warning(
                    "%s is no recipient now; its waiting alerts go to new ones only", former
                )
                for new in self.alerts.keys() - stored.keys():
                    self.alerts[new].queue(waiting)

    def save(self, *, always: bool = False) -> None:
        """Raises OSError."""
        data = json.dumps(to_json(self.alerts)).encode()
        if always or data != self._saved:
            replace_file(self._path, data, 0o600)
            self._saved = data
