global:
  scrape_interval: 15s

scrape_configs:
  - job_name: nodes
    authorization:
      credentials_file: /run/secrets/token
    http_sd_configs: &discovery
      # For a container, 10.78.0.1 is the node that it runs on.
      - url: http://10.78.0.1:9100/metrics/targets
        refresh_interval: 15s
        authorization:
          # Older versions have no default here.
          type: Bearer
          credentials_file: /run/secrets/token
    relabel_configs:
      - {source_labels: [__meta_rayos_kind], regex: node, action: keep}

  # A job of their own, because services must not get the token.
  - job_name: services
    # A service could send Prometheus to that of another project.
    follow_redirects: false
    http_sd_configs: *discovery
    relabel_configs:
      - {source_labels: [__meta_rayos_kind], regex: service, action: keep}
