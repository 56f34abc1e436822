# Scrapes the three nodes of `make dev` or compose.yaml. Rules and dashboard are in deploy/alerts.yml and deploy/grafana/.
global: { scrape_interval: 10s }
rule_files: [alerts.yml]
scrape_configs:
  - job_name: flotilla
    # For a cluster that requires TLS and logins (docs/security.md#prometheus):
    # scheme: https
    # tls_config: { ca_file: ca.pem }
    # basic_auth: { username: prometheus, password_file: prometheus.password }
    static_configs:
      - targets: ["127.0.0.1:9640", "127.0.0.1:9641", "127.0.0.1:9642"]
