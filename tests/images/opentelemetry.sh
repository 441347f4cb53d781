#!/bin/sh
# Builds an image of tests/programs/traced.py with Debian's Python. Run it as root in an empty directory, where it
# leaves the OCI layout "oci". Its argument is the directory that pip has filled with OpenTelemetry's packages.
set -eu
sources=/etc/apt/sources.list.d/debian.sources
[ -e $sources ] || sources=/etc/apt/sources.list
. /etc/os-release
mmdebstrap --variant=extract --setup-hook='cp /etc/apt/apt.conf.d/* "$1/etc/apt/apt.conf.d"' \
    --include=python3 "$VERSION_CODENAME" root $sources
(cd root && rm -rf etc/apt var usr/share usr/bin/perl* usr/lib/*/perl* usr/lib/*/gconv)
cp -r "$1" root/app
cp "$(dirname "$0")/../programs/traced.py" root/app
# An emulated guest needs minutes to compile the modules.
chroot root /usr/bin/python3 -m compileall -q /app /usr/lib
rm -rf --one-file-system root/dev
tar -C root --numeric-owner -cf layer.tar .

image=oci:traced
umoci init --layout oci
umoci new --image $image
umoci raw add-layer --image $image layer.tar
umoci config --image $image --config.cmd /usr/bin/python3 --config.cmd /app/traced.py --config.exposedports 80/tcp
rm -rf --one-file-system root layer.tar
