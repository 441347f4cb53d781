#!/bin/sh
# Serves /export by NFS 3 and 4, and //HOST/media to root with the password sesame: nas.sh DEBIAN EXPORT
# DEBIAN has the packages that tests/images/home.sh has extracted. Nothing is written there. EXPORT is a new directory.
set -eu
if [ $$ != 1 ]; then
    exec unshare --pid --kill-child --mount "$0" "$@"
fi

mount -t proc proc "$1/proc"
mount --rbind /dev "$1/dev"
for directory in run tmp var; do
    mount -t tmpfs tmpfs "$1/$directory"
done
mkdir "$2"
mount --bind "$2" "$1/export"
cd "$1"
mkdir -p tmp/media run/rpcbind run/samba var/lib/nfs/ganesha var/lib/samba/private var/log/samba var/cache/samba
ln -s /run var/run

cat > tmp/ganesha.conf <<'END'
NFS_CORE_PARAM { Protocols = 3, 4; Enable_NLM = false; Enable_RQUOTA = false; mount_path_pseudo = true; }
NFSv4 { Graceless = true; Only_Numeric_Owners = true; }
EXPORT {
    Export_Id = 1; Path = /export; Pseudo = /export; FSAL { Name = VFS; }
    Access_Type = RW; Squash = No_Root_Squash; PrivilegedPort = true; SecType = sys;
}
END
printf '%s\n' '[media]' 'path = /tmp/media' 'read only = no' > tmp/smb.conf

printf 'sesame\nsesame\n' | chroot . smbpasswd -c /tmp/smb.conf -s -a root
chroot . rpcbind
chroot . smbd --configfile /tmp/smb.conf
chroot . ganesha.nfsd -F -L /dev/stdout -f /tmp/ganesha.conf -p /run/ganesha.pid
