# Alerts for Copygate. "critical": IO stands still, or data is about to be lost. "warning": somebody should look
# in daylight. What to do is in docs/troubleshooting.md; `copygate status` says it, too.
groups:
  - name: copygate-cluster
    rules:
      - alert: CopygateUnavailable
        expr: max(copygate_mds_copysets{state="unavailable"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} copysets have no majority or no leader: IO to them waits"
          action: Bring the chunkservers back that `copygate status` shows as offline.
      - alert: CopygateDegraded
        expr: max(copygate_mds_copysets{state="degraded"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} copysets lack a replica"
          action: Start what `copygate status` shows as offline, or replace it and retire it.
      - alert: CopygateNoMetadataServer
        expr: absent(copygate_mds_fit == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No metadata server serves; nothing can be opened, created or grown
          action: Start it; if it runs, its log and `copygate status` say why it does not serve.
      - alert: CopygateDown
        expr: up{job="copygate"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.component }} at {{ $labels.instance }} does not answer"
          action: Look whether it runs, and whether its machine does.
      - alert: CopygateMetadataDamaged
        expr: max(copygate_mds_damaged_records) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} records of the metadata store are damaged"
          action: "`copygate status` names them; `copygate mds recover` brings back what chunkservers know."
      - alert: CopygateMetadataFull
        expr: max(copygate_mds_full) > 0
        labels: {severity: critical}
        annotations:
          summary: The disk of the metadata server is full, nothing can be created
          action: Free space on it.
      - alert: CopygateMetadataSlow
        expr: >
          histogram_quantile(0.99, sum by (le, instance)
          (rate(copygate_mds_commit_duration_seconds_bucket[5m]))) > 0.4
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "What changes in the metadata at {{ $labels.instance }} takes {{ $value }} s to be durable"
          action: Look at the disks of etcd's members, or of the metadata server if it is alone.
      - alert: CopygateEtcdNearlyFull
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "etcd at {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          action: Raise --quota-backend-bytes (8 GiB at most), and look who else keeps data in it.
      - alert: CopygateSnapshotsMissed
        expr: max(copygate_mds_missed_schedules) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} volumes get no snapshots by their schedules"
          action: "`copygate status` says why."
      - alert: CopygateMovesPaused
        expr: max(copygate_mds_moves_paused) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Lost replicas are not made anew, because somebody paused that
          action: "`copygate cluster balance --resume`"

  - name: copygate-disks
    rules:
      - alert: CopygateDiskFailed
        expr: copygate_chunkserver_disk_error != 0
        labels: {severity: warning}
        annotations:
          summary: "The disk of chunkserver {{ $labels.chunkserver }} has failed, errno {{ $value }}"
          action: Replace it, then `copygate retire OLD --to NEW`.
      - alert: CopygateDiskNearlyFull
        expr: copygate_chunkserver_room_bytes / copygate_chunkserver_capacity_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Chunkserver {{ $labels.chunkserver }} has {{ $value | humanizePercentage }} room left"
          action: Trim or delete volumes, or add a chunkserver. A full disk refuses new data.
      - alert: CopygateBadBlocks
        expr: copygate_chunkserver_bad_blocks > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} blocks of chunkserver {{ $labels.chunkserver }} cannot be repaired"
          action: "`copygate status` shows in which volumes; write them anew, or restore them from a backup."
      - alert: CopygateDiskSlow
        expr: >
          histogram_quantile(0.99, sum by (le, chunkserver, instance)
          (rate(copygate_chunkserver_wal_write_duration_seconds_bucket[5m]))) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of chunkserver {{ $labels.chunkserver }} takes {{ $value }} s for a write"
          action: Look at its health (smartctl) and at what else uses it.
      - alert: CopygateReplicaBehind
        expr: copygate_chunkserver_member_lag_entries > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A replica lacks {{ $value }} entries of a copyset that chunkserver {{ $labels.chunkserver }} leads"
          action: "`copygate copyset list --unhealthy` shows which; its chunkserver is away or too slow."
      - alert: CopygateForeignTraffic
        expr: >
          increase(copygate_chunkserver_raft_frames_refused_total[10m]) > 0
          or increase(copygate_chunkserver_raft_frames_outdated_total[10m]) > 100
          or increase(copygate_chunkserver_raft_frames_misled_total[10m]) > 100
        labels: {severity: warning}
        annotations:
          summary: "Chunkserver {{ $labels.chunkserver }} gets messages that are damaged, or of an old or foreign copy"
          action: Look for a copied folder of a chunkserver that runs, and at the network.

  - name: copygate-volumes
    rules:
      - alert: CopygateVolumeFailures
        expr: increase(copygate_volume_failures_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "IO to {{ $labels.volume }} ends with errors at {{ $labels.instance }}"
          action: The gateway's log says why.
      - alert: CopygateVolumeSlow
        expr: >
          histogram_quantile(0.99, sum by (le, volume)
          (rate(copygate_volume_operation_duration_seconds_bucket{operation=~"read|write"}[5m]))) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred IOs to {{ $labels.volume }} takes more than {{ $value }} s"
          action: Look for a slow disk or an overloaded chunkserver.
      - alert: CopygateTargetNotServed
        expr: copygate_iscsi_target_serving == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.target }} is not served at {{ $labels.instance }}"
          action: "`copygate iscsi list` says why."
