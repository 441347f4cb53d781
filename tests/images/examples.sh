#!/bin/sh
# Builds stand-ins for the public images that the Compose files in examples name. Run it as root in an empty directory,
# where it leaves the OCI layout "oci".
set -eu
. "$(dirname "$0")/minimal.sh"
extract python3,redis-server,caddy,dnsmasq-base,rclone

begin nobody usr/bin/python3
(cd debian && echo usr/lib/python3.*) | xargs tar -C debian -c | tar -C root -x
ln -s python3 root/usr/bin/python
# An emulated guest needs minutes to compile the modules.
chroot root /usr/bin/python -m compileall -q /usr/lib
finish python --config.cmd python3

# The guide updates from one version to the next, so the images must differ.
for version in 7.0 7.2; do
    begin redis usr/bin/redis-server usr/bin/redis-cli
    mkdir root/data
    finish redis-$version --config.cmd redis-server --config.workingdir /data --config.volume /data \
        --config.exposedports 6379/tcp --config.env REDIS_VERSION=$version
done

begin nobody usr/bin/caddy
finish caddy --config.env XDG_DATA_HOME=/data --config.env XDG_CONFIG_HOME=/tmp --config.exposedports 80/tcp \
    --config.cmd caddy --config.cmd run --config.cmd=--config --config.cmd /etc/caddy/Caddyfile

begin nobody usr/sbin/dnsmasq
finish dnsmasq --config.cmd dnsmasq

begin nobody usr/bin/rclone
finish rclone --config.entrypoint rclone
