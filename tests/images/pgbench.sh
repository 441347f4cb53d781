#!/bin/sh
# Adds a database with checksums and pgbench's tables to the postgres image of the OCI layout $1, because an emulated guest
# needs minutes to create one. Run it as root in an empty directory, where it leaves "oci" and the files in "bundle/rootfs".
set -eu
cp -r "$1" oci
umoci unpack --image oci:postgres bundle
ln -s "$(cd bundle/rootfs/usr && echo lib/postgresql/*/bin)" bundle/rootfs/usr/pgbin
chroot --userspec 999:999 bundle/rootfs /bin/sh -e <<'END'
export PATH=/usr/pgbin:/usr/bin:/bin PGDATA=/var/lib/postgresql/data LC_ALL=C
initdb --auth trust --data-checksums --no-sync
echo 'host all all all trust' >> $PGDATA/pg_hba.conf
printf '%s\n' "listen_addresses = '*'" 'jit = off' 'autovacuum = off' 'shared_buffers = 32MB' 'max_wal_size = 64MB' \
    'dynamic_shared_memory_type = sysv' 'recovery_init_sync_method = syncfs' > $PGDATA/postgresql.conf
pg_ctl start -o "-h ''"
trap 'pg_ctl stop' EXIT
pgbench --initialize
psql -c 'create extension amcheck'
END
umoci repack --image oci:pgbench bundle
