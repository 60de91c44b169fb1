# SPDX-License-Identifier: BSD-3-Clause
"""The audit log's format, its limit for refusals and its bounded size."""

import json

from gateway.daemon import audit
from gateway.daemon.audit import AuditLog


def read(path):
    return [json.loads(line) for line in path.read_text().splitlines()]


def test_flood_of_refusals_is_counted_and_hides_neither_changes_nor_other_callers(tmp_path):
    now = [0.0]
    log = AuditLog(tmp_path / "log", "mds", now_s=lambda: now[0])
    for port in range(1, 101):
        log.refusal("Open", "no", user="noisy", address=f"192.0.2.1:{port}")
        log.change("Create", user="noisy", address=f"192.0.2.1:{port}", volume="/a\nb")
    log.refusal("Open", "no", user="quiet", address="192.0.2.2:1")
    now[0] += audit.WINDOW_S
    log.flush()
    *records, last = read(tmp_path / "log")
    refused = [record["user"] for record in records if record["event"] == "refusal"]
    assert refused == ["noisy"] * audit.REFUSALS_PER_CALLER + ["quiet"]
    assert len(records) - len(refused) == 100
    assert (last["event"], last["refusals"]) == ("suppressed", 100 - audit.REFUSALS_PER_CALLER)
    assert (tmp_path / "log").stat().st_mode & 0o777 == 0o600


def test_flood_of_failures_hides_no_denial(tmp_path):
    log = AuditLog(tmp_path / "log", "mds", now_s=lambda: 0.0)
    for host in range(audit.REFUSALS_MAX + 1):
        log.refusal("Open", "absent", user="u", address=f"h{host % 11}:1", result=audit.FAILED)
    log.refusal("Open", "denied", user="u", address="h0:1")
    reasons = [record["reason"] for record in read(tmp_path / "log")]
    assert reasons == ["absent"] * audit.REFUSALS_MAX + ["denied"]


def test_full_file_is_rotated_and_the_oldest_is_dropped(tmp_path, monkeypatch):
    monkeypatch.setattr(audit, "FILE_BYTES_MAX", 1)
    log = AuditLog(tmp_path / "log", "mds")
    for number in range(6):
        log.change("Create", user="u", address="a", volume=str(number))
    kept = {path.name: read(path)[0]["volume"] for path in tmp_path.iterdir()}
    assert kept == {"log.1": "5", "log.2": "4", "log.3": "3", "log.4": "2"}


def test_record_goes_to_the_daemons_log_if_the_file_cannot_be_written(tmp_path, caplog):
    AuditLog(tmp_path / "absent/log", "mds").change("Create", user="u", address="a", volume="/v")
    assert "cannot write the audit log" in caplog.messages[0]
    assert json.loads(caplog.messages[1])["volume"] == "/v"


def test_recent_lines_span_a_rotation_and_skip_damage(tmp_path, monkeypatch):
    monkeypatch.setattr(audit, "FILE_BYTES_MAX", 2000)
    monkeypatch.setattr(audit, "RECENT_BYTES", 1500)
    log = AuditLog(tmp_path / "log", "mds")
    assert log.recent("", 10) == []
    for number in range(40):
        log.change("Create", user="u", address="a", volume=f"/É{number}")
        volumes = [json.loads(line)["volume"] for line in log.recent("/é", 100)]
        assert volumes == [f"/É{n}" for n in range(number, -1, -1)][: len(volumes)]
        assert min(number + 1, 9) <= len(volumes) <= 12
    with (tmp_path / "log").open("ab") as file:
        file.write(b'\0\xff{"time": 1}\n[]\n{"ti')
    assert ["39" in line for line in log.recent("", 1)] == [True]
