#!/bin/sh
# Builds a stand-in for Debian's genericcloud image from the host's Debian sources. Run it as root: cloud-image.sh QCOW2
set -eu
work=$1.work
root=$work/root
rm -rf --one-file-system "$work"
mkdir -p "$work"
sources=/etc/apt/sources.list.d/debian.sources
[ -e $sources ] || sources=/etc/apt/sources.list
. /etc/os-release
mmdebstrap --variant=apt --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*/*' \
    --setup-hook='cp /etc/apt/apt.conf.d/* "$1/etc/apt/apt.conf.d"' \
    --include=linux-image-cloud-amd64,zstd,grub-pc-bin,systemd-sysv,udev,dbus,netplan.io,e2fsprogs \
    --include=cloud-init,cloud-guest-utils,openssh-server,sudo "$VERSION_CODENAME" "$root" $sources

uuid=7a0c1d52-3b1e-4c57-9d3a-5e6f70819203
rm -f "$root"/etc/apt/apt.conf.d/* "$root"/etc/ssh/ssh_host_* "$root/etc/resolv.conf" "$root/etc/hostname"
echo "PARTUUID=$uuid / ext4 rw,discard,errors=remount-ro,x-systemd.growfs 0 1" > "$root/etc/fstab"
chroot "$root" systemctl enable systemd-networkd
mkdir -p "$root/boot/grub"
cp -r "$root/usr/lib/grub/i386-pc" "$root/boot/grub"
cat > "$root/boot/grub/grub.cfg" <<END
insmod all_video
serial --speed=115200
terminal_output console serial
set timeout=1
menuentry Debian {
    linux /vmlinuz root=PARTUUID=$uuid ro console=tty0 console=ttyS0,115200 earlyprintk=ttyS0,115200 consoleblank=0
    initrd /initrd.img
}
END

disk=$work/disk
truncate -s 2G "$disk"
sgdisk -n 14:2048:8191 -t 14:ef02 -n 1:262144:+1919M -u 1:$uuid "$disk"
mke2fs -q -t ext4 -E offset=$((262144 * 512)) -d "$root" "$disk" 1919M
# grub-install needs a block device. So write its two stages, and tell each at which sector to go on.
put() { dd of="$disk" seek="$1" oflag=seek_bytes conv=notrunc status=none; }
chroot "$root" grub-mkimage -O i386-pc -p '(,gpt1)/boot/grub' -o /core.img biosdisk part_gpt ext2
head -c 440 "$root/boot/grub/i386-pc/boot.img" | put 0
put $((2048 * 512)) < "$root/core.img"
printf '\000\010' | put 92
printf '\001\010' | put $((2048 * 512 + 500))
qemu-img convert -c -f raw -O qcow2 "$disk" "$work/qcow2"
mv "$work/qcow2" "$1"
rm -rf --one-file-system "$work"
