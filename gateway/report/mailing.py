# SPDX-License-Identifier: BSD-3-Clause
"""One run of the timer: sends the alerts and the daily report that are due.

Each recipient has a state and a message of its own. So an address that the server refuses neither
loses its mail nor makes the others receive theirs again. The mail server and each URL are served by
a thread of their own, so that a dead service delays no other.
"""

import logging
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from email.headerregistry import Address
from functools import partial
from pathlib import Path

from gateway.base.session import Session
from gateway.daemon import folder
from gateway.errors import CopygateError, OperationCancelledError, UnavailableError
from gateway.health import failed_units
from gateway.report import wording
from gateway.report.alerts import NO_REPORT, Alerts
from gateway.report.document import Document
from gateway.report.gather import gather_settled
from gateway.report.ledger import Ledger
from gateway.report.refusals import Refusals
from gateway.report.result import DailyReport, Fault
from gateway.report.smtp import Smtp
from gateway.report.urls import AlertUrl, prepare_process

log = logging.getLogger(__name__)

REFUSALS_FILE = "refusals.json"
ROUND_S = 60.0
"""The timer's period. It does not fire during a run, so a run that takes longer repeats itself."""
_MAIL = "mail"
_DIRECTORY = ("the report's state directory", "--state-dir")


@dataclass(frozen=True, slots=True)
class Mail:
    """A message that the mail server or the service of a URL has accepted."""

    to: str
    subject: str


@dataclass(frozen=True, slots=True)
class _Service:
    """The mail server or a URL, with the function that sends to each of its recipients."""

    name: str
    senders: Mapping[str, Callable[[Document], None]]

    def accepted(self, recipient: str, document: Document) -> Mail:
        return Mail(recipient if self.name == _MAIL else self.name, document.title)


@dataclass(slots=True)
class _Outcome:
    sent: list[Mail] = field(default_factory=list)
    failures: list[CopygateError] = field(default_factory=list)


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


def mail_test(
    session: Session,
    smtp: Smtp | None,
    recipients: Sequence[Address],
    urls: Sequence[AlertUrl] = (),
) -> list[Mail]:
    """Mails the daily report now, and sends its title to the URLs. No state changes.

    If the cluster cannot be queried, the messages say so, and that error is then raised.
    """
    query = _query(session)
    report = query.document()
    report = replace(report, title=f"Test: {report.title}")

    def test(service: _Service) -> _Outcome:
        outcome, document = _Outcome(), report if service.name == _MAIL else wording.test(report)
        try:
            for recipient, send in service.senders.items():
                send(document)
                outcome.sent.append(service.accepted(recipient, document))
        except CopygateError as error:
            outcome.failures.append(error)
        return outcome

    running = [_start(partial(test, one)) for one in _services(smtp, recipients, urls)]
    sent = _sent([one.result() for one in running])
    if query.error is not None:
        query.error.add_note("the test was sent, but without a report")
        raise query.error
    return sent


def mail_due(
    session: Session,
    smtp: Smtp | None,
    recipients: Sequence[Address],
    urls: Sequence[AlertUrl] = (),
    *,
    state_dir: Path,
    daily_at: timedelta,
    now: datetime,
) -> list[Mail]:
    """Tries every recipient, and then raises the first failure. What is unsent stays queued."""
    state_dir = folder.make_folder(state_dir, *_DIRECTORY)
    with folder.exclusive(state_dir, *_DIRECTORY):
        mailer = smtp and Refusals(state_dir / REFUSALS_FILE, smtp, now)
        services = _services(mailer, recipients, urls)
        ledger = Ledger(state_dir, [to for one in services for to in one.senders])
        began_s = time.monotonic()
        running: dict[str, Future[_Outcome]] = {}
        outcomes: list[_Outcome] = []
        failed: dict[str, bool] = {}
        while running or not outcomes:
            query = _query(session)
            at = now + timedelta(seconds=int(time.monotonic() - began_s))
            for one in services:
                if one.name not in running and not failed.get(one.name):
                    day = str((at - daily_at).date())
                    running[one.name] = _start(partial(_serve, one, ledger, query, day, at))
            done = wait(running.values(), ROUND_S).done
            for name in [name for name, work in running.items() if work in done]:
                outcomes.append(running.pop(name).result())
                failed[name] = bool(outcomes[-1].failures)
            _record_failures(session, query, {one.name: failed.get(one.name) for one in services})
    return _sent(outcomes)


def _services(
    mailer: Smtp | Refusals | None, recipients: Sequence[Address], urls: Sequence[AlertUrl]
) -> list[_Service]:
    if urls:
        prepare_process()
    services = [_Service(url.name, {url.key: url.send}) for url in urls]
    if mailer is None:
        return services
    senders = {to.addr_spec: partial(mailer.send, recipient=to) for to in recipients}
    return [_Service(_MAIL, senders), *services]


def _start(work: Callable[[], _Outcome]) -> Future[_Outcome]:
    """In a daemon thread, because the threads of a pool would outlast Ctrl-C."""
    future: Future[_Outcome] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:  # noqa: BLE001 - the caller raises it
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def _serve(service: _Service, ledger: Ledger, query: _Query, day: str, now: datetime) -> _Outcome:
    """A service is not told of its own failure. Only mail has the daily report."""
    own = failed_units.alert_key(service.name)
    query = replace(query, faults=[fault for fault in query.faults if fault.key != own])
    outcome = _Outcome()
    for recipient, send in service.senders.items():
        alerts = ledger.alerts[recipient]
        try:
            for document in _due(alerts, query, day if service.name == _MAIL else None, now):
                ledger.save(recipient, always=True)  # what cannot be recorded would be repeated
                send(document)
                outcome.sent.append(service.accepted(recipient, document))
        except CopygateError as error:
            outcome.failures.append(error)
        ledger.save(recipient)
    return outcome


def _sent(outcomes: Sequence[_Outcome]) -> list[Mail]:
    """Raises the first failure, and logs the others."""
    failures = [error for one in outcomes for error in one.failures]
    for other in failures[1:]:
        log.error("%s", other)
    if failures:
        raise failures[0]
    return [mail for one in outcomes for mail in one.sent]


def _record_failures(session: Session, query: _Query, failed: Mapping[str, bool | None]) -> None:
    """Tells the MDS which services have failed. None: its first attempt has not ended yet."""
    known = failed_units.failed_services(fault.key for fault in query.faults)
    names = [name for name, has in failed.items() if (name in known if has is None else has)]
    if query.error is None and set(names) != known:
        try:
            session.call(failed_units.alert_result(names))
        except OperationCancelledError:
            raise
        except CopygateError as error:
            log.warning("cannot tell the MDS which alerts were not sent: %s", error)


def _due(alerts: Alerts, query: _Query, day: str | None, now: datetime) -> Iterator[Document]:
    """Yields the messages that are due. Each counts as sent when the caller requests the next."""
    if isinstance(query.result, Fault):
        fault = alerts.observe_failure(query.result, now)
        query, daily = _Query(alerts.name or query.name, fault), f"{day} without a report"
    else:
        alerts.follow(query.result.cluster, query.name)
        alerts.observe(query.faults, now)
        daily = str(day)
    if due := alerts.due(now):
        yield wording.alert(query.name, due, alerts.omitted, repeats=alerts.repeats(due, now))
        alerts.mark_sent(due, now)
    if day and alerts.daily not in (day, daily):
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
