#!/bin/sh
# Builds the images of tests/applications/home, except Traefik's. Run it as root in an empty directory, where it leaves
# the OCI layout "oci". "debian" has all packages, including the servers of a NAS and WireGuard's client.
set -eu
here=$(dirname "$0")
. "$here/minimal.sh"
extract dnsmasq-base,rclone,fuse3,wireguard-tools,wireguard-go,nftables,samba,rpcbind,nfs-ganesha,nfs-ganesha-vfs

begin nobody
cc -static -Os -s -o root/bin/stand-in "$here/../programs/stand_in.c"
install "$here/script.sh" root/script
finish stand-in --config.entrypoint stand-in

begin nobody usr/sbin/dnsmasq
finish dnsmasq --config.entrypoint dnsmasq --config.entrypoint=--no-daemon

begin nobody usr/bin/rclone "$(cd debian && find bin usr/bin -name fusermount3 | head -n 1)"
ln -s fusermount3 "$(dirname "$(find root -name fusermount3)")/fusermount"
finish rclone --config.entrypoint rclone

begin nobody usr/bin/wg usr/sbin/nft
finish wireguard

printf '%s\n' root:x:0:0::/:/bin/sh _rpc:x:100:65534::/:/bin/false nobody:x:65534:65534::/:/bin/false > debian/etc/passwd
printf '%s\n' root:x:0: nogroup:x:65534: > debian/etc/group
ln -s /proc/mounts debian/etc/mtab
cp /etc/services /etc/protocols debian/etc
mkdir -p debian/export debian/proc debian/run debian/tmp
