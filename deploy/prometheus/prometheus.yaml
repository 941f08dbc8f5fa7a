# These are the settings of Prometheus in compose.yaml, and an example for yours. They name the metrics pages of coordinators and workers, and
# the alerts.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - /etc/prometheus/tresor-alerts.yaml

scrape_configs:
  - job_name: tresor-coordinator
    static_configs:
      - targets: ["coordinator-1:7421", "coordinator-2:7421", "coordinator-3:7421"]
        labels: {cluster: tresor}

  - job_name: tresor-worker
    static_configs:
      - targets: ["worker-1:7423", "worker-2:7423"]
        labels: {cluster: tresor}
