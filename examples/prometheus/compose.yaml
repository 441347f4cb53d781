# The stock Prometheus, which finds the nodes and services by itself. See docs/guide/monitoring.md.
name: prometheus
services:
  prometheus:
    image: prom/prometheus
    labels:
      # It may connect to what `observe targets` lists.
      rayos.scrape: all
    ports:
      # Prometheus has no login: anybody who reaches this port reads all metrics.
      - "9090:9090"
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - data:/prometheus
    secrets: [token]
    restart: always
volumes:
  data:
secrets:
  token:
    # The token of a reader.
    file: ./token
