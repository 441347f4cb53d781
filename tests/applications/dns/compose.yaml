# Knot DNS, which keeps dynamic updates in a journal below ./storage.
services:
  knot:
    image: knot:1
    command: knotd -c /config/knot.conf
    restart: unless-stopped
    ports:
      - "53:53/udp"
      - "53:53/tcp"
    volumes:
      - ./config:/config:ro
      - ./storage:/storage
    # As on Docker, a PID file would outlast a power cut. Knot would find its own PID 1 in it, and refuse to start.
    tmpfs: /run/knot
    healthcheck:
      test: ["CMD", "knotc", "-s", "/run/knot/knot.sock", "status"]
      interval: 30s
      timeout: 1m
      start_period: 5m
