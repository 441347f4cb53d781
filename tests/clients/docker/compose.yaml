# The project of tour.sh.
name: tour

x-common: &common
  image: busybox
  mem_limit: 64M
  stop_grace_period: 1s

services:
  web:
    <<: *common
    command: sh -c 'echo serving; exec httpd -f -h /www'
    restart: unless-stopped
    ports: ["80"]
    configs:
      - source: page
        target: /www/index.html
    healthcheck:
      test: [CMD, wget, -qO-, 127.0.0.1]
      interval: 10s
      start_period: 5m

  job:
    <<: *common
    command: sh -c 'wget -qO- web; exit 3'
    profiles: [jobs]
    volumes: [data:/data]
    depends_on:
      web:
        condition: service_healthy

configs:
  page:
    content: hello from a config

volumes:
  data:
