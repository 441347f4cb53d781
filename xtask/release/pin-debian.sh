#!/bin/sh
# Gives a container Debian 12's packages as they were a day before the checked-out commit. A later snapshot might not exist yet.
# It replaces apt's sources and downgrades packages, so do not run it on a machine that you keep.
set -eu

committed=$(git log -1 --format=%ct)
snapshot=$(date -u -d "@$((committed - 86400))" +%Y%m%dT%H%M%SZ)
archive=${DEBIAN_SNAPSHOTS:?must be the URL of a snapshot archive; see docs/contributing/releasing.md}

rm /etc/apt/sources.list.d/debian.sources
cat >/etc/apt/sources.list <<END
deb $archive/debian/$snapshot bookworm main
deb $archive/debian-security/$snapshot bookworm-security main
END
echo 'Acquire::Check-Valid-Until "false";' >/etc/apt/apt.conf.d/snapshot
printf 'Package: *\nPin: release o=Debian\nPin-Priority: 1001\n' >/etc/apt/preferences.d/snapshot
apt-get update
DEBIAN_FRONTEND=noninteractive apt-get dist-upgrade --yes --allow-downgrades
