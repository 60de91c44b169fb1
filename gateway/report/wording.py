# SPDX-License-Identifier: BSD-3-Clause
"""Puts the daily report and the alerts into words. Pure."""

from collections.abc import Sequence
from datetime import datetime

from gateway.health import scrub
from gateway.report.document import Document, Section
from gateway.report.result import Backups, Capacity, Certificates, DailyReport, Fault, Load
from gateway.units import format_period, format_rate, format_size

FAULTS_SHOWN = 100
HINTS_SHOWN = 10
SUBJECT_FAULT_MAX = 120


def daily(report: DailyReport) -> Document:
    scrubs = [
        (
            str(one.chunkserver),
            str(one.scrub.bad_blocks) if one.scrub else "-",
            scrub.summary(one.scrub),
        )
        for one in report.scrubs
    ]
    sections = [
        _daily_faults(report),
        Section(
            "Capacity",
            () if report.capacity else ["The cluster reports no pool."],
            ("pool", "usable", "used", "free", "growth", "days left"),
            [*map(_capacity, report.capacity)],
        ),
        _load(report.load),
        Section("Backups", _backups(report.backups)),
        Section(
            "Scrub",
            () if scrubs else ["The cluster has no chunkserver."],
            ("chunkserver", "bad blocks", "last scrub"),
            scrubs,
        ),
        Section("Certificates", _certificates(report.certificates)),
    ]
    if report.warnings:
        sections.append(Section("Other warnings", report.warnings))
    return Document(
        f"Copygate {report.name}: daily report: {_verdict(report)}",
        f"From {_time(report.began)} to {_time(report.ended)}.",
        sections,
    )


def alert(name: str, faults: Sequence[Fault], omitted: int, *, repeats: bool) -> Document:
    """`faults` have begun or ended, the most urgent first. `omitted` counts further ones."""
    first, more = faults[0], len(faults) - 1 + omitted
    what = first.what[:SUBJECT_FAULT_MAX] + "..." * (len(first.what) > SUBJECT_FAULT_MAX)
    caption = f"Copygate {name}: {'fault ended' if first.ended else 'FAULT'}"
    title = f"{caption}: {what}"
    notes = ["A fault keeps returning, so the mail about its end may be delayed by up to an hour."]
    return Document(
        f"{title} (and {more} more)" if more else title,
        "These faults have begun or ended. For the current state, run: copygate status",
        [_faults(faults, notes if repeats else [], omitted)],
        "success" if first.ended else "failure",
        caption,
    )


def test(report: Document) -> Document:
    """For a service that receives only alerts."""
    text = f"{report.title}. Alerts arrive here when a fault begins or ends."
    return Document(report.title, text, (), caption="Copygate: test")


def no_report(name: str, fault: Fault) -> Document:
    """Takes the place of the daily report if the cluster cannot be queried."""
    return Document(
        f"Copygate {name}: daily report: state UNKNOWN",
        "The cluster cannot be queried. The report follows when that is possible again.",
        [_faults([fault], [])],
    )


def _verdict(report: DailyReport) -> str:
    """ "No faults" is said only of a day that is completely known."""
    parts = [f"{report.state if report.state == 'healthy' else report.state.upper()} now"]
    if report.faults:
        parts.append(_count(len(report.faults), "fault") + " or more" * report.faults_omitted)
    elif not (report.gaps or report.faults_omitted):
        parts.append("no faults")
    if report.gaps:
        unknown_s = sum((gap.ended - gap.began).total_seconds() for gap in report.gaps)
        parts.append(f"no record of {format_period(int(unknown_s))}")
    backups, certificates = report.backups, report.certificates
    warnings = len(report.warnings) + (len(backups.problems) if backups else 0)
    if warnings := warnings + (len(certificates.warnings) if certificates else 0):
        parts.append(_count(warnings, "warning"))
    return ", ".join(parts)


def _daily_faults(report: DailyReport) -> Section:
    notes = [
        f"No record from {_time(gap.began)} to {_time(gap.ended)} "
        f"({format_period(int((gap.ended - gap.began).total_seconds()))}): no MDS was recording."
        for gap in report.gaps
    ]
    if report.faults_omitted:
        notes.append("The history has lost some faults of this period, or had no space for them.")
    if not report.faults:
        notes.insert(0, "None was recorded." if notes else "None.")
    return _faults(report.faults, notes)


def _faults(faults: Sequence[Fault], notes: Sequence[str], omitted: int = 0) -> Section:
    rows = [
        (
            _time(fault.began) if fault.began else "unknown",
            _time(fault.ended) if fault.ended else "ONGOING",
            _duration(fault),
            fault.what,
        )
        for fault in faults[:FAULTS_SHOWN]
    ]
    more = len(faults) - len(rows) + omitted
    hints = [*dict.fromkeys(f"Next: {f.hint}" for f in faults if f.hint and not f.ended)]
    sentences = [*([f"And {more} more."] if more else []), *hints[:HINTS_SHOWN], *notes]
    return Section("Faults", sentences, ("began", "ended", "duration", "fault"), rows)


def _duration(fault: Fault) -> str:
    if fault.duration_s is None:
        return "unknown"
    repeated = f" in {fault.occurrences} occurrences" if fault.occurrences > 1 else ""
    return format_period(fault.duration_s) + repeated


def _capacity(pool: Capacity) -> tuple[str, ...]:
    growth = left = "unknown"
    if pool.growth is not None and pool.growth_period_s:
        sign = "+" if pool.growth > 0 else ""
        growth = f"{sign}{format_size(pool.growth)} in {format_period(pool.growth_period_s)}"
    if pool.daily_growth is not None:
        rate = format_size(pool.daily_growth)
        left = "not growing" if pool.days_left is None else f"{pool.days_left} at {rate} a day"
    name = pool.pool if pool.state == "healthy" else f"{pool.pool} ({pool.state})"
    return name, *map(format_size, (pool.usable, pool.used, pool.free)), growth, left


def _load(load: Load | None) -> Section:
    if load is None:
        return Section("Load", ["Not recorded."])
    rows = [
        (
            what,
            format_rate(iops),
            f"{format_size(bandwidth)}/s",
            f"{us / 1000:.2f} ms" if us else "-",
        )
        for what, iops, bandwidth, us in (
            ("reads", load.read_iops, load.read_bandwidth, load.read_latency_us),
            ("writes", load.write_iops, load.write_bandwidth, load.write_latency_us),
            ("peak", load.peak_iops, load.peak_bandwidth, None),
        )
    ]
    note = f"Averages over {format_period(load.measured_s)}. The peak includes reads and writes."
    return Section("Load", [note], ("requests", "IOPS", "bandwidth", "latency"), rows)


def _backups(backups: Backups | None) -> list[str]:
    if backups is None:
        return ["Unknown: the MDS has not checked the volumes."]
    if not (backups.late or backups.failed):
        return ["No scheduled backup is late or has failed."]
    late, failed = _count(backups.late, "volume"), _count(backups.failed, "volume")
    return [f"Late: {late}. Failed: {failed}.", *backups.problems]


def _certificates(found: Certificates | None) -> list[str]:
    if found is None:
        return ["The MDS reports no certificate authority."]
    dates = (
        ("the certificate authority", found.authority_expires),
        ("the first certificate in use", found.first_expires),
    )
    return [
        *(found.warnings or ["No renewal is overdue."]),
        *(f"Expiry of {what}: {_time(date)}." for what, date in dates if date),
    ]


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def _time(moment: datetime) -> str:
    return f"{moment:%Y-%m-%d %H:%M} UTC"
