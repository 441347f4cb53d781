# dnsmasq as the DNS and DHCP server of a home. It answers only one client, because the lab has a server too.
services:
  dnsmasq:
    image: dnsmasq:1
    restart: unless-stopped
    cap_add: [NET_ADMIN]
    command:
      - --no-ping
      - --address=/nas.home.arpa/10.77.0.1
      - --dhcp-range=10.77.0.200,10.77.0.209
      - --dhcp-host=02:00:00:00:00:01,10.77.0.200
      - --dhcp-ignore=tag:!known
      - --dhcp-leasefile=/data/leases
    volumes:
      - ./data:/data
    networks:
      lan:
        ipv4_address: 10.77.0.53
networks:
  lan:
    driver: macvlan
    driver_opts:
      parent: eth0
    ipam:
      config:
        - subnet: 10.77.0.0/24
