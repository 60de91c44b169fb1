# SPDX-License-Identifier: BSD-3-Clause
"""The alerts of packaging/monitoring, by promtool: each fires for what it is there for, and none
for a cluster that is well."""

import json
import re
import subprocess
from pathlib import Path

import pytest

from gateway.health.condition import PROBLEMS

FOLDER = Path(__file__).parents[3] / "packaging/monitoring"
RULES = FOLDER / "copygate-rules.yml"

DISK = 'chunkserver="1",instance="a:6710",job="copygate"'
LAG = f"copygate_chunkserver_member_lag_entries{{{DISK}}}"
REFUSED = f"copygate_chunkserver_raft_frames_refused_total{{{DISK}}}"
WAL = f"copygate_chunkserver_wal_write_duration_seconds_bucket{{{DISK},"
COMMIT = 'copygate_mds_commit_duration_seconds_bucket{instance="a:6790",'
ETCD_USED = "etcd_mvcc_db_total_size_in_use_in_bytes"
IO = 'copygate_volume_operation_duration_seconds_bucket{volume="/a",operation="write",'
JOB = 'job="copygate-backup",instance="a:9100"'
TARGET = f'{JOB},target="/mnt/backups"'
LAST_BACKUP = f'copygate_backup_last_timestamp_seconds{{{TARGET},volume="/a"}}'
BACKUP_RUN = f"copygate_backup_run_timestamp_seconds{{{TARGET}}}"
BACKUP_FAILED = f"copygate_backup_run_failed{{{TARGET}}}"
FILES = 'copygate_fs_request_duration_seconds_bucket{instance="a:6791",operation="commit",'
LIVE = 'copygate_fs_bytes{filesystem="a",kind="live"}'
STORE = 'copygate_fs_store_problem_seconds{filesystem="a",mount="h:/a",cause="AccessDenied"}'
QUEUE = 'copygate_fs_queue_age_seconds{filesystem="a"}'

PROBLEM = 'copygate_mds_volume_problems{{problem="{}"}}'
SERVING = 'copygate_iscsi_target_serving{target="iqn.a"}'
NO_CONDITIONS = {PROBLEM.format(code): "_x61" for code in PROBLEMS}

SMART = 'copygate_mds_disk_health{{machine="a",health="{}"}}'

WELL = {
    SMART.format("unknown"): "1x60",
    SMART.format("worn"): "_x61",
    "copygate_mds_file_service_available": "1x60",
    f'{FILES}le="1"}}': "0+100x60",
    f'{FILES}le="5"}}': "0+100x60",
    f'{FILES}le="+Inf"}}': "0+100x60",
    LIVE: "50x60",
    LIVE.replace("live", "trashed"): "95x60",
    LIVE.replace('"a"', '"unlimited"'): "50x60",
    'copygate_fs_capacity_bytes{filesystem="a"}': "100x60",
    'copygate_fs_capacity_bytes{filesystem="unlimited"}': "0x60",
    "copygate_fs_mount_lease": "1x60",
    "copygate_fs_etcd_used_bytes": "10x60",
    "copygate_fs_etcd_limit_bytes": "80x60",
    STORE: "5x60",
    QUEUE: "2x60",
    f"up{{{JOB}}}": "1x60",
    LAST_BACKUP: "0+60x60",
    LAST_BACKUP.replace('"/a"', '"/b"'): "0+60x60",
    f"copygate_backup_max_age_seconds{{{TARGET}}}": "1200x60",
    BACKUP_RUN: "0+60x60",
    BACKUP_FAILED: "0x60",
    'copygate_mds_copysets{state="unavailable"}': "0x60",
    'copygate_mds_copysets{state="degraded"}': "0x60",
    "copygate_mds_fit": "1x60",
    **{PROBLEM.format(code): "0x60" for code in PROBLEMS},
    "copygate_mds_healthy": "1x60",
    "copygate_mds_available": "1x60",
    "copygate_mds_damaged_records": "0x60",
    "copygate_mds_full": "0x60",
    "copygate_mds_certificates_overdue": "0x60",
    "copygate_mds_authority_overdue": "0x60",
    f'{COMMIT}le="0.2"}}': "0+100x60",
    f'{COMMIT}le="0.5"}}': "0+100x60",
    f'{COMMIT}le="+Inf"}}': "0+100x60",
    "copygate_mds_moves_paused": "0x60",
    "copygate_mds_missed_schedules": "0x60",
    ETCD_USED: "10x60",
    "etcd_server_quota_backend_bytes": "100x60",
    'up{job="copygate",component="mds",instance="a:6790"}': "1x60",
    f"copygate_chunkserver_disk_error{{{DISK}}}": "0x60",
    f"copygate_chunkserver_room_bytes{{{DISK}}}": "50x60",
    f"copygate_chunkserver_capacity_bytes{{{DISK}}}": "100x60",
    f"copygate_chunkserver_bad_blocks{{{DISK}}}": "0x60",
    f"copygate_chunkserver_differing_chunks{{{DISK}}}": "0x60",
    LAG: "5x60",
    REFUSED: "7x60",
    f"copygate_chunkserver_raft_frames_outdated_total{{{DISK}}}": "0+1x60",
    f'{WAL}le="0.2"}}': "0+100x60",
    f'{WAL}le="0.5"}}': "0+100x60",
    f'{WAL}le="+Inf"}}': "0+100x60",
    'copygate_volume_failures_total{volume="/a"}': "3x60",
    f'{IO}le="1"}}': "0+100x60",
    f'{IO}le="5"}}': "0+100x60",
    f'{IO}le="+Inf"}}': "0+100x60",
    SERVING: "1x60",
}
"""Samples a minute apart, as promtool writes them."""

CASES = {
    "CopygateVolumeNotServed": {PROBLEM.format("not_served"): "0x30 2x30"},
    "CopygateVolumeInconsistent": {PROBLEM.format("interrupted"): "0x30 1x30"},
    "CopygateVolumeAtRisk": {PROBLEM.format("path_lost"): "0x30 1x30"},
    "CopygateNoFileService": {"copygate_mds_file_service_available": "1x30 0x30"},
    "CopygateFileServiceSlow": {f'{FILES}le="1"}}': "0+100x30 3000+50x30"},
    "CopygateFileSystemNearlyFull": {LIVE: "50x30 95x30"},
    "CopygateFileMetadataNearlyFull": {"copygate_fs_etcd_used_bytes": "10x30 75x30"},
    "CopygateMountCannotUseStore": {STORE: "_x30 0+60x30"},
    "CopygateWriteQueueStalled": {QUEUE: "0x30 0+60x30"},
    "CopygateMountWithoutLease": {"copygate_fs_mount_lease": "1x30 0x30"},
    "CopygateBackupLate": {LAST_BACKUP: "0+60x10 600x50"},
    "CopygateBackupFailed": {BACKUP_FAILED: "0x30 1x30"},
    "CopygateBackupNotReporting": {BACKUP_RUN: "_x61"},
    "CopygateUnhealthy": {"copygate_mds_healthy": "1x30 0x30"},
    "CopygateNotWritable": {"copygate_mds_available": "1x30 0x30"},
    "CopygateUnavailable": {'copygate_mds_copysets{state="unavailable"}': "0x30 3x30"},
    "CopygateDegraded": {'copygate_mds_copysets{state="degraded"}': "0x30 3x30"},
    "CopygateNoMetadataServer": {"copygate_mds_fit": "1x30 0x30"},
    "CopygateDown": {'up{job="copygate",component="mds",instance="a:6790"}': "1x30 0x30"},
    "CopygateMetadataDamaged": {"copygate_mds_damaged_records": "0x30 1x30"},
    "CopygateCertificateOverdue": {"copygate_mds_certificates_overdue": "0x30 1x30"},
    "CopygateAuthorityExpires": {"copygate_mds_authority_overdue": "0x30 1x30"},
    "CopygateMetadataFull": {"copygate_mds_full": "0x30 1x30"},
    "CopygateMetadataSlow": {f'{COMMIT}le="0.2"}}': "0+100x30 3000+50x30"},
    "CopygateSnapshotsMissed": {"copygate_mds_missed_schedules": "0x20 1x40"},
    "CopygateMovesPaused": {"copygate_mds_moves_paused": "0x20 1x40"},
    "CopygateEtcdNearlyFull": {ETCD_USED: "10x30 90x30"},
    "CopygateDiskFailed": {f"copygate_chunkserver_disk_error{{{DISK}}}": "0x30 5x30"},
    "CopygateDiskFailing": {SMART.format("worn"): "_x30 1x30"},
    "CopygateDiskNearlyFull": {f"copygate_chunkserver_room_bytes{{{DISK}}}": "50x30 9x30"},
    "CopygateBadBlocks": {f"copygate_chunkserver_bad_blocks{{{DISK}}}": "0x20 1x40"},
    "CopygateReplicasDiffer": {f"copygate_chunkserver_differing_chunks{{{DISK}}}": "0x20 1x40"},
    "CopygateDiskSlow": {f'{WAL}le="0.2"}}': "0+100x30 3000+50x30"},
    "CopygateReplicaBehind": {LAG: "5x30 20000x30"},
    "CopygateForeignTraffic": {REFUSED: "7x55 9x5"},
    "CopygateVolumeFailures": {'copygate_volume_failures_total{volume="/a"}': "3x57 4x3"},
    "CopygateVolumeSlow": {f'{IO}le="1"}}': "0+100x30 3000+50x30"},
    "CopygateTargetNotServed": {SERVING: "1x30 0x30"} | NO_CONDITIONS,
}  # fmt: skip


def alerts(series: dict[str, str], firing: list[str], folder: Path) -> None:
    """Checks which alerts fire after an hour."""
    samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in firing]
    test = {
        "rule_files": [str(RULES)],
        "evaluation_interval": "1m",
        "tests": [
            {
                "interval": "1m",
                "input_series": [{"series": s, "values": v} for s, v in series.items()],
                "promql_expr_test": [
                    {
                        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                        "eval_time": "1h",
                        "exp_samples": samples,
                    }
                ],
            }
        ],
    }
    path = folder / "test.yml"
    path.write_text(json.dumps(test))  # JSON is YAML
    command = ["promtool", "test", "rules", path]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_no_alert_of_a_cluster_that_is_well(tmp_path: Path) -> None:
    alerts(WELL, [], tmp_path)


@pytest.mark.parametrize("name", CASES)
def test_alert_fires(name: str, tmp_path: Path) -> None:
    assert CASES[name].keys() <= WELL.keys()
    alerts(WELL | CASES[name], [name], tmp_path)


@pytest.mark.parametrize(
    "changed",
    [
        pytest.param({LAST_BACKUP: "0x60"}, id="never backed up"),
        pytest.param({LAST_BACKUP: "600x60", BACKUP_RUN: "600x60"}, id="timer stopped"),
        pytest.param({LAST_BACKUP: "90000x60"}, id="dated tomorrow"),
    ],
)
def test_backup_is_late_although_no_run_failed(changed: dict[str, str], tmp_path: Path) -> None:
    alerts(WELL | changed, ["CopygateBackupLate"], tmp_path)


@pytest.mark.parametrize("code", PROBLEMS)
def test_each_problem_of_a_volume_fires_one_alert(code: str, tmp_path: Path) -> None:
    name = {
        "not_served": "CopygateVolumeNotServed",
        "interrupted": "CopygateVolumeInconsistent",
        "restore_interrupted": "CopygateVolumeInconsistent",
        "held": "CopygateVolumeInconsistent",
        "data_lost": "CopygateVolumeInconsistent",
        "ceph_full": "CopygateNotWritable",
        "backup_late": "CopygateBackupLate",
        "backup_failed": "CopygateBackupFailed",
    }.get(code, "CopygateVolumeAtRisk")
    state = CASES[name] if code == "ceph_full" else {}  # it makes the state FULL
    alerts(WELL | state | {PROBLEM.format(code): "0x30 1x30"}, [name], tmp_path)


def test_problem_with_two_sources_fires_one_alert(tmp_path: Path) -> None:
    late = CASES["CopygateBackupLate"] | {PROBLEM.format("backup_late"): "0x30 1x30"}
    lost = CASES["CopygateVolumeNotServed"] | {SERVING: "1x30 0x30"}
    alerts(WELL | late | lost, ["CopygateBackupLate", "CopygateVolumeNotServed"], tmp_path)


def test_planned_work_silences_absence_but_not_damage(tmp_path: Path) -> None:
    series = WELL | {"copygate_mds_planned_work": "1x60"}
    for name in ("Unhealthy", "Degraded", "Down", "MetadataDamaged"):
        series |= CASES[f"Copygate{name}"]
    alerts(series, ["CopygateMetadataDamaged"], tmp_path)


def test_no_alert_without_scheduled_backups(tmp_path: Path) -> None:
    alerts({name: values for name, values in WELL.items() if JOB not in name}, [], tmp_path)


def test_each_alert_is_tested() -> None:
    assert set(re.findall(r"alert: (\w+)", RULES.read_text())) == set(CASES)


def test_the_configuration_is_valid() -> None:
    subprocess.run(["promtool", "check", "config", FOLDER / "prometheus.yml"], check=True)
