# A DLNA server, which televisions find by SSDP.
services:
  dlna:
    image: rclone:1
    restart: unless-stopped
    network_mode: host
    command: serve dlna /media --name home --dir-cache-time 1s
    volumes:
      - /mnt/media:/media/cluster:ro
      - /mnt/nfs:/media/nfs:ro
      - /mnt/cifs:/media/cifs:ro
