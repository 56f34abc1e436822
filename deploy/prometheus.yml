# Scrapes the three nodes of `make dev` or compose.yaml. Rules and dashboard are in deploy/alerts.yml and deploy/grafana/.
global: { scrape_interval: 10s }
rule_files: [alerts.yml]
scrape_configs:
  - job_name: flotilla
    static_configs:
      - targets: ["127.0.0.1:9640", "127.0.0.1:9641", "127.0.0.1:9642"]
