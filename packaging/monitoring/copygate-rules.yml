# Alerts for Copygate. "critical": IO stands still, or data is about to be lost. "warning": somebody should look
# in daylight. What to do is in `copygate manual troubleshooting`; `copygate status` says it, too.
groups:
  - name: copygate-cluster
    rules:
      - alert: CopygateUnhealthy
        expr: min(copygate_mds_healthy) == 0 unless on () max(copygate_mds_planned_work) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A pool cannot be written or would not survive the failures that it was built for, or a volume has a fault
          action: "Run `copygate cluster check` to see the faults and their remedies."
      - alert: CopygateNotWritable
        expr: min(copygate_mds_available) == 0 unless on () max(copygate_mds_planned_work) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Some volumes cannot be opened or written
          action: "Run `copygate status` to see the cause."
      - alert: CopygateUnavailable
        expr: max(copygate_mds_copysets{state="unavailable"}) > 0 unless on () max(copygate_mds_planned_work) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} copysets have no majority or no leader: their IO is blocked"
          action: Start the chunkservers that `copygate status` shows as offline.
      - alert: CopygateDegraded
        expr: max(copygate_mds_copysets{state="degraded"}) > 0 unless on () max(copygate_mds_planned_work) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} copysets lack a replica"
          action: Start the chunkservers that `copygate status` shows as offline, or replace and retire them.
      - alert: CopygateNoMetadataServer
        expr: absent(copygate_mds_fit == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No metadata server is available; volumes cannot be opened, created or resized
          action: Start the metadata server. If it is running, check its log and `copygate status`.
      - alert: CopygateDown
        expr: up{job="copygate"} == 0 unless on () max(copygate_mds_planned_work) == 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} at {{ $labels.instance }} does not respond"
          action: Check that the process and its machine are running.
      - alert: CopygateCertificateOverdue
        expr: max(copygate_mds_certificates_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} certificates were not renewed in time, and expire or have expired"
          action: "Run `copygate status` to see the users and the remedies."
      - alert: CopygateAuthorityExpires
        expr: max(copygate_mds_authority_overdue) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The certificate authority expires within a year, and then every TLS connection fails
          action: "Run `copygate cluster renew-authority`."
      - alert: CopygateMetadataDamaged
        expr: max(copygate_mds_damaged_records) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} records of the metadata store are damaged"
          action: "Run `copygate status` to list them and `copygate mds recover` to recover them."
      - alert: CopygateMetadataFull
        expr: max(copygate_mds_full) > 0
        labels: {severity: critical}
        annotations:
          summary: The disk of the metadata server is full; nothing can be created
          action: Free space on that disk.
      - alert: CopygateMetadataSlow
        expr: >
          histogram_quantile(0.99, sum by (le, instance)
          (rate(copygate_mds_commit_duration_seconds_bucket[5m]))) > 0.4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of metadata commits at {{ $labels.instance }} is {{ $value }} s"
          action: Check the disks of the etcd members or, without etcd, the disk of the metadata server.
      - alert: CopygateEtcdNearlyFull
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "etcd at {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          action: Raise --quota-backend-bytes (8 GiB at most), and check which other applications store data in etcd.
      - alert: CopygateSnapshotsMissed
        expr: max(copygate_mds_missed_schedules) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} volumes missed their scheduled snapshots"
          action: "Run `copygate status` to see the cause."
      - alert: CopygateMovesPaused
        expr: max(copygate_mds_moves_paused) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Replica moves are paused, so lost replicas are not re-created
          action: "Run `copygate cluster balance --resume`."

  - name: copygate-disks
    rules:
      - alert: CopygateDiskFailed
        expr: copygate_chunkserver_disk_error != 0
        labels: {severity: warning}
        annotations:
          summary: "The disk of chunkserver {{ $labels.chunkserver }} has failed, errno {{ $value }}"
          action: Replace the disk, then run `copygate retire OLD --to NEW`.
      - alert: CopygateDiskNearlyFull
        expr: copygate_chunkserver_room_bytes / copygate_chunkserver_capacity_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Chunkserver {{ $labels.chunkserver }} has {{ $value | humanizePercentage }} free space left"
          action: Add a chunkserver, trim volumes, or delete volumes with --permanent, also in the recycle bin. A full disk refuses new data.
      - alert: CopygateBadBlocks
        expr: copygate_chunkserver_bad_blocks > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} blocks of chunkserver {{ $labels.chunkserver }} cannot be repaired"
          action: "Run `copygate status` to locate the blocks. Overwrite them, or restore from a backup."
      - alert: CopygateReplicasDiffer
        expr: copygate_chunkserver_differing_chunks > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} chunks of chunkserver {{ $labels.chunkserver }} differ from another replica"
          action: "Run `copygate status`, which names the volumes and the next steps."
      - alert: CopygateDiskFailing
        expr: copygate_mds_disk_health{health=~"worn|failing"} == 1
        labels: {severity: warning}
        annotations:
          summary: "The disk at {{ $labels.mount_point }} on {{ $labels.machine }} is {{ $labels.health }}"
          action: "Replace the disk with the serial number {{ $labels.serial }}."
      - alert: CopygateDiskSlow
        expr: >
          histogram_quantile(0.99, sum by (le, chunkserver, instance)
          (rate(copygate_chunkserver_wal_write_duration_seconds_bucket[5m]))) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of log writes on chunkserver {{ $labels.chunkserver }} is {{ $value }} s"
          action: Check the health of the disk (smartctl) and which other processes use it.
      - alert: CopygateReplicaBehind
        expr: copygate_chunkserver_member_lag_entries > 10000 unless on () max(copygate_mds_planned_work) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A replica is {{ $value }} log entries behind its leader on chunkserver {{ $labels.chunkserver }}"
          action: "Run `copygate copyset list --unhealthy` to find it. Its chunkserver is unreachable or too slow."
      - alert: CopygateForeignTraffic
        expr: >
          increase(copygate_chunkserver_raft_frames_refused_total[10m]) > 0
          or increase(copygate_chunkserver_raft_frames_outdated_total[10m]) > 100
          or increase(copygate_chunkserver_raft_frames_misled_total[10m]) > 100
        labels: {severity: warning}
        annotations:
          summary: "Chunkserver {{ $labels.chunkserver }} receives damaged, outdated or foreign Raft messages"
          action: Check for a chunkserver that runs on a copied data directory, and check the network.

  - name: copygate-volumes
    rules:
      - alert: CopygateVolumeNotServed
        expr: max(copygate_mds_volume_problems{problem="not_served"}) > 0 unless on () max(copygate_mds_planned_work) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No iSCSI gateway serves the exports of {{ $value }} volumes"
          action: "Run `copygate status` to see the volumes and their gateways."
      - alert: CopygateVolumeInconsistent
        expr: max(copygate_mds_volume_problems{problem=~"interrupted|restore_interrupted|held|data_lost"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} volumes cannot be used, because a rollback, import or lazy restore was interrupted, a recovery holds them, or they have lost data"
          action: "Run `copygate status` to see how to resume it, or how to accept the content."
      - alert: CopygateVolumeAtRisk
        # Every problem that has no alert of its own.
        expr: >
          max by (problem) (copygate_mds_volume_problems{
          problem!~"not_served|ceph_full|interrupted|restore_interrupted|held|data_lost|backup_late|backup_failed"}) > 0
          unless on () max(copygate_mds_planned_work) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} volumes have the problem {{ $labels.problem }}"
          action: "Run `copygate status` to see the volumes and the remedies."
      - alert: CopygateVolumeFailures
        expr: increase(copygate_volume_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "IO to {{ $labels.volume }} is failing at {{ $labels.instance }}"
          action: See the gateway's log for the cause.
      - alert: CopygateVolumeSlow
        expr: >
          histogram_quantile(0.99, sum by (le, volume)
          (rate(copygate_volume_operation_duration_seconds_bucket{operation=~"read|write"}[5m]))) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of IO to {{ $labels.volume }} is {{ $value }} s"
          action: Look for a slow disk or an overloaded chunkserver.
      - alert: CopygateTargetNotServed
        # Only while no MDS reports conditions, which cover every LUN and path.
        expr: copygate_iscsi_target_serving == 0 unless on () copygate_mds_volume_problems
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.target }} is not served at {{ $labels.instance }}"
          action: "Run `copygate iscsi list` to see the cause."

  - name: copygate-file-systems
    rules:
      - alert: CopygateNoFileService
        expr: min(copygate_mds_file_service_available) == 0 unless on () max(copygate_mds_planned_work) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A file metadata service has no leader; programs that use its file systems wait
          action: "Run `copygate status` to see the cause, and start the service."
      - alert: CopygateFileServiceSlow
        # Other operations, such as those on locks, can wait for another mount.
        expr: >
          histogram_quantile(0.99, sum by (le, instance)
          (rate(copygate_fs_request_duration_seconds_bucket{operation=~"renew|commit"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 latency of the file metadata service at {{ $labels.instance }} is {{ $value }} s"
          action: Check the load of its machine, and its disk or those of its etcd.
      - alert: CopygateFileSystemNearlyFull
        expr: copygate_fs_bytes{kind="live"} / ignoring (kind) (copygate_fs_capacity_bytes > 0) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The file system {{ $labels.filesystem }} uses {{ $value | humanizePercentage }} of its capacity"
          action: "Delete files, or run `copygate fs set NAME --capacity SIZE`."
      - alert: CopygateFileMetadataNearlyFull
        expr: copygate_fs_etcd_used_bytes / copygate_fs_etcd_limit_bytes >= 0.875 or copygate_fs_etcd_full == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The etcd of the file systems is nearly full; they will soon be unable to grow"
          action: "Delete files, or raise etcd's --quota-backend-bytes."
      - alert: CopygateMountCannotUseStore
        # No `for`: a cause that changes would restart it.
        expr: copygate_fs_store_problem_seconds > 60 or copygate_fs_store_problem_seconds{mount=""}
        labels: {severity: critical}
        annotations:
          summary: "File system {{ $labels.filesystem }}{{ if $labels.mount }} cannot use its data store at {{ $labels.mount }}{{ end }}: {{ $labels.cause }}"
          action: "Run `copygate status`, and follow its advice. Programs wait while a mount cannot use its store."
      - alert: CopygateWriteQueueStalled
        expr: copygate_fs_queue_age_seconds >= 300 or copygate_fs_queue_full == 1 or copygate_fs_stuck_slices > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Written data of {{ $labels.filesystem }} waits for its upload at {{ or $labels.mount `the cluster` }}"
          action: "Run `copygate status`. Check the data store, and that the file system has a writable mount."
      - alert: CopygateMountWithoutLease
        expr: copygate_fs_mount_lease == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The mount of {{ $labels.filesystem }} at {{ $labels.instance }} has no lease; its requests wait or fail"
          action: "Run `copygate status`. If the service leads, check the network and mount the file system again."

  # From the volumes' conditions, and from the file that `copygate backup run` writes for the node exporter. The file
  # adds what the MDS cannot know, and never silences an alert. See `copygate manual monitoring`.
  - name: copygate-backups
    rules:
      - record: copygate:backup_age_seconds
        expr: time() - copygate_backup_last_timestamp_seconds
      - alert: CopygateBackupLate
        # A volume without a backup has the timestamp 0. A date in the future hides the real age.
        expr: >
          (copygate:backup_age_seconds > ignoring (volume) group_left copygate_backup_max_age_seconds
          or copygate:backup_age_seconds < -300)
          or on () max(copygate_mds_volume_problems{problem="backup_late"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if $labels.volume }}{{ $labels.volume }} has no current backup in {{ $labels.target }}
            {{- else }}{{ $value }} volumes have a late backup{{ end }}
          action: Check `copygate status`, `journalctl -u copygate-backup`, `systemctl list-timers copygate-backup.timer` and the clock.
      - alert: CopygateBackupFailed
        expr: copygate_backup_run_failed > 0 or on () max(copygate_mds_volume_problems{problem="backup_failed"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if $labels.target }}The latest backup run to {{ $labels.target }} failed at {{ $labels.instance }}
            {{- else }}The latest backup of {{ $value }} volumes failed{{ end }}
          action: See `copygate status` and `journalctl -u copygate-backup` for the cause, then run `systemctl start copygate-backup`.
      - alert: CopygateBackupNotReporting
        expr: up{job="copygate-backup"} unless on (job, instance) copygate_backup_run_timestamp_seconds
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports no backup metrics; backups may never have run"
          action: Check copygate-backup.timer, the node exporter and its link to the metrics file.
