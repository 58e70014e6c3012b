# monitoring/prometheus.yml for nodes with a node secret; compose.yaml chooses between the two. Keep their jobs the same.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [/etc/prometheus/rules.yml]
scrape_configs:
  - job_name: tercet
    scheme: https
    # Every node's certificate has the name localhost.
    tls_config: &tls { ca_file: /var/lib/tercet-scraper/ca.pem, server_name: localhost }
    authorization: &token { credentials_file: /var/lib/tercet-scraper/token }
    static_configs: &nodes
      - targets: ["tercet1:7480", "tercet2:7480", "tercet3:7480"]
    dns_sd_configs: &full
      - { names: [tercet-full], type: A, port: 7480, refresh_interval: 10s }
  - job_name: tercet-queues
    metrics_path: /v1/metrics/queues
    scheme: https
    tls_config: *tls
    authorization: *token
    static_configs: *nodes
    dns_sd_configs: *full
  - job_name: tercet-usage
    metrics_path: /v1/metrics/usage
    scheme: https
    tls_config: *tls
    authorization: *token
    static_configs: *nodes
    dns_sd_configs: *full
