global: { scrape_interval: 1s }
scrape_configs:
  - job_name: collector
    static_configs: [{ targets: ["collector:8889"] }]
  # The same series as the controller sends to the collector, but with exemplars. The dashboards count them once.
  - job_name: controller
    static_configs: [{ targets: ["controller:9464"] }]
