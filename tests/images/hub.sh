#!/bin/sh
# Builds stand-ins for the images of Docker Hub that Docker's clients ask for: hub.sh APPLICATIONS
# Run it as root in an empty directory, where it leaves the OCI layout "oci". APPLICATIONS is where applications.sh ran.
set -eu
debian=$1/debian
cp -r "$1/oci" oci

# finish NAME OPTION... adds "root" to an image.
finish() {
    image=oci:$1
    shift
    tar -C root --numeric-owner -cf layer.tar .
    umoci raw add-layer --image "$image" layer.tar
    umoci config --image "$image" "$@"
    rm -rf --one-file-system root layer.tar
}

# busybox NAME OPTION...
busybox() {
    umoci new --image "oci:$1"
    mkdir -p root/bin root/etc root/mnt root/opt root/root root/var/opt
    install -d -m 1777 root/tmp
    cp "$(find "$debian" -path '*/bin/busybox')" root/bin
    chroot root /bin/busybox --install -s /bin
    printf '%s\n' root:x:0:0::/root:/bin/sh postgres:x:70:70::/:/bin/sh nobody:x:65534:65534::/:/bin/sh > root/etc/passwd
    printf '%s\n' root:x:0: postgres:x:70: nobody:x:65534: > root/etc/group
    finish "$@" --config.env PATH=/bin
}

busybox alpine --config.cmd /bin/sh
busybox busybox --config.cmd sh
busybox hello-world --config.cmd echo --config.cmd 'Hello from Docker!'

# The database is already initialised, because an emulated guest needs minutes for that.
umoci tag --image oci:pgagent postgres
mkdir root
psql=$(cd "$debian" && echo usr/lib/postgresql/*/bin/psql)
loader=$(cd "$debian" && find . -type f -name ld-linux-x86-64.so.2)
libraries=$(chroot "$debian" "$loader" --list "/$psql" | sed -n 's|.* => /\([^ ]*\) .*|\1|p')
tar -C "$debian" -ch "$psql" $libraries | tar -C root -x
cat > root/docker-entrypoint.sh <<'END'
#!/bin/sh -e
if [ "$1" = postgres ] && [ ! -e "$PGDATA/configured" ]; then
    : "${POSTGRES_PASSWORD:?a new database needs a password}" "${POSTGRES_USER:=postgres}" "${POSTGRES_DB:=$POSTGRES_USER}"
    printf '%s\n' "listen_addresses = '*'" 'shared_buffers = 16MB' 'jit = off' >> "$PGDATA/postgresql.conf"
    {
        [ "$POSTGRES_USER" = postgres ] || echo "create user \"$POSTGRES_USER\" superuser"
        [ "$POSTGRES_DB" = postgres ] || echo "create database \"$POSTGRES_DB\""
        echo "alter user \"$POSTGRES_USER\" password '$POSTGRES_PASSWORD'"
    } | postgres --single -F -c exit_on_error=on
    touch "$PGDATA/configured"
    sync
fi
exec "$@"
END
chmod +x root/docker-entrypoint.sh
finish postgres --config.entrypoint /docker-entrypoint.sh --config.volume /var/lib/postgresql/data
