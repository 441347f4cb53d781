# Functions that build images from the host's Debian sources. Emulated nodes unpack slowly, so an image has only what it runs.

# extract PACKAGE,... leaves the packages in "debian", and an empty OCI layout "oci".
extract() {
    sources=/etc/apt/sources.list.d/debian.sources
    [ -e $sources ] || sources=/etc/apt/sources.list
    . /etc/os-release
    mmdebstrap --variant=extract --setup-hook='cp /etc/apt/apt.conf.d/* "$1/etc/apt/apt.conf.d"' \
        --include="busybox-static,$1" "$VERSION_CODENAME" debian $sources
    umoci init --layout oci
}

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
