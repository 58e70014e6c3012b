apiVersion: 1
providers:
  - { name: tercet, type: file, options: { path: /etc/grafana/provisioning/dashboards } }
