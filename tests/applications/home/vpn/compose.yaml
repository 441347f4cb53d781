# A WireGuard server, through which its client reaches another container.
services:
  wireguard:
    image: wireguard:1
    restart: unless-stopped
    cap_add: [NET_ADMIN, SYS_MODULE]
    sysctls:
      - net.ipv4.ip_forward=1
      - net.ipv4.conf.all.src_valid_mark=1
    volumes:
      - /lib/modules:/lib/modules:ro
    ports:
      - "51820:51820/udp"
    environment: [SERVER_KEY, CLIENT_PUBLIC_KEY]
    command:
      - sh
      - -ec
      - |
        ip link add wg0 type wireguard
        echo $$SERVER_KEY | wg set wg0 listen-port 51820 private-key /dev/stdin peer $$CLIENT_PUBLIC_KEY allowed-ips 192.168.9.2
        ip address add 192.168.9.1/24 dev wg0
        ip link set wg0 up
        nft 'add table nat; add chain nat out { type nat hook postrouting priority 100; }; add rule nat out oif eth0 masquerade'
        exec sleep 999999
    networks: [wg]
  notes:
    image: stand-in:1
    restart: unless-stopped
    command: notes 80/tcp
    networks:
      wg:
        ipv4_address: 192.168.42.3
networks:
  wg:
    ipam:
      config:
        - subnet: 192.168.42.0/24
