#!/bin/sh
# Builds the images of tests/applications from the host's Debian sources. Run it as root in an empty directory, where it
# leaves the OCI layout "oci", and all packages in "debian". Emulated nodes unpack slowly, so an image has only what it runs.
set -eu
sources=/etc/apt/sources.list.d/debian.sources
[ -e $sources ] || sources=/etc/apt/sources.list
. /etc/os-release
mmdebstrap --variant=extract --setup-hook='cp /etc/apt/apt.conf.d/* "$1/etc/apt/apt.conf.d"' \
    --include=busybox-static,postgresql,pgagent,tinyproxy-bin,knot "$VERSION_CODENAME" debian $sources
umoci init --layout oci

copy() {
    tar -C debian -ch "$@" | tar -C root -x
}

# begin USER PROGRAM... fills "root" with BusyBox, the user, and the programs with their libraries.
begin() {
    mkdir -p root/bin root/etc root/run root/var
    install -d -m 1777 root/tmp
    ln -s /run root/var/run
    cp "$(find debian -path '*/bin/busybox')" root/bin
    chroot root /bin/busybox --install -s /bin
    printf '%s\n' root:x:0:0::/root:/bin/sh "$1:x:999:999::/tmp:/bin/sh" > root/etc/passwd
    printf '%s\n' root:x:0: "$1:x:999:" > root/etc/group
    shift
    loader=$(cd debian && find . -type f -name ld-linux-x86-64.so.2)
    install -D "debian/$loader" root/lib64/ld-linux-x86-64.so.2
    for program; do
        copy "$program" $(chroot debian "$loader" --list "/$program" | sed -n 's|.* => /\([^ ]*\) .*|\1|p')
    done
}

# finish NAME OPTION... makes an image of "root".
finish() {
    image=oci:$1
    shift
    umoci new --image "$image"
    tar -C root --numeric-owner -cf layer.tar .
    umoci raw add-layer --image "$image" layer.tar
    umoci config --image "$image" --config.env PATH=/usr/pgbin:/usr/sbin:/usr/bin:/bin "$@"
    rm -rf --one-file-system root layer.tar
}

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
