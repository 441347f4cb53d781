# A name server for the house. Pi-hole and AdGuard Home publish the same ports. See docs/guide/https.md.
name: dns

services:
  dnsmasq:
    image: dockurr/dnsmasq
    entrypoint: dnsmasq --keep-in-foreground --log-facility=- --conf-file=/etc/house.conf
    ports:
      - "53:53/udp"
      - "53:53/tcp"
    volumes:
      - ./house.conf:/etc/house.conf:ro
    restart: unless-stopped
