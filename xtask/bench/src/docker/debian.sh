#!/bin/sh
# Extracts Debian's Docker to "debian". Run it as root in an empty directory.
set -eu
. "$(dirname "$0")/../../../../tests/images/minimal.sh"
extract docker.io

# The scripts of the packages have not run.
cd debian
rm -rf etc/apt var/cache var/lib/apt usr/share
ln -s xtables-nft-multi usr/sbin/iptables
ln -sf /bin/busybox sbin/modprobe
ln -sf busybox bin/sh
echo root:x:0:0::/root:/bin/sh > etc/passwd
echo root:x:0: > etc/group
touch etc/resolv.conf
