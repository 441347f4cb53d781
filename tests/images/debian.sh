#!/bin/sh
# Builds stand-ins for the official nginx and postgres images from the host's Debian sources. Run it as root in an empty
# directory, where it leaves the OCI layout "oci". Packages are only extracted, which is much faster than installing them.
set -eu
here=$(dirname "$0")
sources=/etc/apt/sources.list.d/debian.sources
[ -e $sources ] || sources=/etc/apt/sources.list
. /etc/os-release
umoci init --layout oci

add_layer() {
    tar -C root --numeric-owner -cf layer.tar .
    umoci raw add-layer --image "$image" layer.tar
    rm -rf --one-file-system root layer.tar
}

# begin NAME UID PACKAGES adds the packages as a layer, and starts the next one with the user and the entry point.
begin() {
    image=oci:$1
    umoci new --image "$image"
    mmdebstrap --variant=extract --setup-hook='cp /etc/apt/apt.conf.d/* "$1/etc/apt/apt.conf.d"' \
        --include="dash,coreutils,libc-bin,$3" "$VERSION_CODENAME" root $sources
    (cd root && rm -rf etc/apt var/cache var/lib/apt usr/share/doc usr/share/man usr/share/locale usr/share/i18n \
        usr/share/perl* usr/lib/*/perl* usr/lib/*/libperl* usr/lib/*/gconv usr/lib/*/libLLVM* usr/lib/*/libz3* \
        usr/lib/postgresql/*/lib/bitcode usr/lib/postgresql/*/lib/llvmjit*)
    programs=$(cd root && echo usr/lib/postgresql/*/bin)
    add_layer
    install -D "$here/$1.sh" root/docker-entrypoint.sh
    install -d -m 1777 root/tmp
    mkdir root/etc root/run root/var
    ln -s /run root/var/run
    printf '%s\n' root:x:0:0::/root:/bin/sh "$1:x:$2:$2::/nonexistent:/bin/sh" > root/etc/passwd
    printf '%s\n' root:x:0: "$1:x:$2:" > root/etc/group
    umoci config --image "$image" --config.entrypoint /docker-entrypoint.sh
}

begin nginx 101 nginx
mkdir -p root/etc/nginx/conf.d root/var/log/nginx
ln -s /dev/stdout root/var/log/nginx/access.log
ln -s /dev/stderr root/var/log/nginx/error.log
cat > root/etc/nginx/nginx.conf <<END
user nginx;
worker_processes auto;
error_log /var/log/nginx/error.log notice;
events { worker_connections 1024; }
http { include mime.types; sendfile on; include conf.d/*.conf; }
END
echo 'server { listen 80; root /usr/share/nginx/html; }' > root/etc/nginx/conf.d/default.conf
add_layer
umoci config --image "$image" --config.cmd nginx --config.cmd=-g --config.cmd 'daemon off;' --config.stopsignal SIGQUIT

begin postgres 999 postgresql,util-linux
install -d -o 999 -g 999 -m 1777 root/var/lib/postgresql/data root/run/postgresql
add_layer
umoci config --image "$image" --config.cmd postgres --config.stopsignal SIGINT --config.env LANG=C.UTF-8 \
    --config.env "PATH=/usr/sbin:/sbin:/$programs:/usr/bin:/bin" --config.env PGDATA=/var/lib/postgresql/data
