# SPDX-License-Identifier: BSD-3-Clause
"""The variables of `copygate fs` can share a file with those of volume backups."""

from gateway.config.environment import check_backup_variables


def test_they_are_not_taken_for_a_misspelt_backup_key(monkeypatch):
    monkeypatch.setenv("COPYGATE_FS_SERVE_ETCD_KEY", "/etc/etcd.key")
    monkeypatch.setenv("COPYGATE_FS_BACKUP_KEY_FILE", "/etc/backup.key")
    [warning] = check_backup_variables((), "COPYGATE_BACKUP_RUN_KEY_FILE")
    assert "COPYGATE_FS_BACKUP_KEY_FILE is for another command" in warning
