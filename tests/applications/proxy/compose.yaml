# Tinyproxy, which fetches pages for the hosts of the LAN.
services:
  tinyproxy:
    image: tinyproxy:1
    container_name: tinyproxy
    restart: always
    read_only: true
    cap_drop: [ALL]
    ports:
      - 3128:8888
    volumes:
      - type: bind
        source: ./tinyproxy.conf
        target: /etc/tinyproxy/tinyproxy.conf
        read_only: true
