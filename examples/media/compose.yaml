# Serves a folder of a NAS to browsers. Jellyfin and Navidrome mount their libraries in the same way.
# Declare /mnt/media as a shared path first; see docs/guide/project-files.md.
name: media

services:
  browser:
    image: rclone/rclone
    command: serve http /media --addr :8096 --dir-cache-time 10s
    ports:
      - "8096:8096"
    volumes:
      - /mnt/media:/media:ro
    restart: unless-stopped
