# Scrapes the nodes of compose.yaml. Rules and dashboard expect one cluster, under the job "tercet".
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [rules.yml]
scrape_configs:
  - job_name: tercet
    static_configs:
      - targets: ["tercet1:7480", "tercet2:7480", "tercet3:7480"]
