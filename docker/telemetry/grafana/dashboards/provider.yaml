apiVersion: 1
providers:
  - { name: firedrill, type: file, options: { path: /etc/grafana/provisioning/dashboards } }
