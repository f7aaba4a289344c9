# Scrapes every node of a Shoal cluster. See docs/monitoring.md.
#
# Prometheus must run on a manager, and every daemon needs --metrics-addr with port 9323.
global:
  scrape_interval: 15s

scrape_configs:
  - job_name: shoal
    dockerswarm_sd_configs:
      - host: unix:///run/shoal/shoal.sock
        role: nodes
        port: 9323
        refresh_interval: 15s
    relabel_configs:
      # The dashboard shows this label as the node's name.
      - source_labels: [__meta_dockerswarm_node_hostname]
        target_label: instance
