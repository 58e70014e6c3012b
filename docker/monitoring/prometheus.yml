# Scrapes the nodes of compose.yaml. Rules and dashboard expect one cluster, under the job "tercet".
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [rules.yml]
scrape_configs:
  - job_name: tercet
    static_configs: &nodes
      - targets: ["tercet1:7480", "tercet2:7480", "tercet3:7480"]
    # The nodes of the profile `full`, as far as they run: one that is down is no target, and raises no TercetNodeDown.
    dns_sd_configs: &full
      - { names: [tercet-full], type: A, port: 7480, refresh_interval: 10s }
  # About twenty series for each queue and topic in each shard. Leave it out, or add `params: { prefix: [..] }`, where they are many.
  - job_name: tercet-queues
    metrics_path: /v1/metrics/queues
    static_configs: *nodes
    dns_sd_configs: *full
  # The use and the limits of the whole cluster, from the node that leads shard 0.
  - job_name: tercet-usage
    metrics_path: /v1/metrics/usage
    static_configs: *nodes
    dns_sd_configs: *full
