#!/bin/sh
# Builds an image with Redis and BusyBox. Run it as root in an empty directory, where it leaves the OCI layout "oci" and
# the files in "bundle/rootfs".
set -eu
. "$(dirname "$0")/minimal.sh"
extract redis-server

begin redis usr/bin/redis-server
mkdir root/data
finish redis --config.cmd redis-server
umoci unpack --image oci:redis bundle
