# Writes to the paths of the media server, and has a FUSE mount. It names the NAS's shares as volumes.
services:
  rclone:
    image: rclone:1
    restart: unless-stopped
    command: mount /library /tmp --dir-cache-time 1s
    devices: [/dev/fuse]
    cap_add: [SYS_ADMIN]
    security_opt: ["apparmor:unconfined"]
    volumes:
      - /mnt/media/music:/library/cluster/music
      - nfs:/library/nfs
      - cifs:/library/cifs
volumes:
  nfs:
    driver_opts: {type: nfs, device: ":/export", o: "addr=10.77.0.1,nfsvers=4"}
  cifs:
    driver_opts: {type: cifs, device: //10.77.0.1/media, o: "username=root,password=sesame,vers=3.0"}
