#!/bin/sh
# Builds the images of tests/applications. Run it as root in an empty directory, where it leaves the OCI layout "oci",
# and all packages in "debian".
set -eu
. "$(dirname "$0")/minimal.sh"
extract postgresql,pgagent,tinyproxy-bin,knot

begin tinyproxy usr/bin/tinyproxy
finish tinyproxy --config.user tinyproxy --config.cmd tinyproxy --config.cmd=-d --config.exposedports 8888/tcp

begin knot usr/sbin/knotd usr/sbin/knotc
mkdir root/storage root/run/knot
finish knot --config.cmd knotd --config.volume /storage --config.exposedports 53/udp --config.exposedports 53/tcp

home=$(cd debian && echo usr/lib/postgresql/*)
begin postgres usr/bin/pgagent "$home/bin/postgres" "$home/bin/initdb" "$home/bin/pg_isready"
copy usr/share/postgresql usr/share/zoneinfo/UTC "$home/lib/plpgsql.so" "$home/lib/dict_snowball.so"
ln -s "/$home/bin" root/usr/pgbin
ln -s "/$home/bin" debian/usr/pgbin
install -d -o 999 -g 999 -m 700 root/var/lib/postgresql/data root/run/postgresql root/reports
install -D -m 666 /dev/null root/dev/null
# An emulated guest needs minutes to create a database.
chroot --userspec 999:999 root /bin/sh -e <<'END'
export PATH=/usr/pgbin:/bin PGDATA=/var/lib/postgresql/data LC_ALL=C
initdb --data-checksums --no-sync --wal-segsize 1 --auth trust
echo 'host all all all password' >> $PGDATA/pg_hba.conf
postgres --single -c exit_on_error=on <<SQL
create extension pgagent
set password_encryption = md5
alter user postgres password 'sesame'
SQL
END
rm -r root/dev root/usr/share/postgresql/*/extension root/usr/share/postgresql/*/man
finish pgagent --config.user postgres --config.cmd postgres --config.stopsignal SIGINT --config.exposedports 5432/tcp \
    --config.env PGDATA=/var/lib/postgresql/data
