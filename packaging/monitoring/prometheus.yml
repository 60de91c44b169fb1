# Prometheus for Copygate. `copygate manual monitoring` shows how to enable the metrics.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - copygate-rules.yml

scrape_configs:
  # For scheduled backups, enable this job and name the node exporter of the machine that runs them.
  # - job_name: copygate-backup
  #   params: {"collect[]": [textfile]}
  #   static_configs:
  #     - targets: ["127.0.0.1:9100"]
  - job_name: copygate
    # About nine series for each replica: too many in a large cluster. Remove this rule to keep them.
    metric_relabel_configs:
      - source_labels: [__name__]
        regex: copygate_chunkserver_copyset_.*
        action: drop
    # Give every metadata server an entry, because only the leader names the other daemons.
    http_sd_configs:
      - url: http://127.0.0.1:6790/targets
        refresh_interval: 30s
