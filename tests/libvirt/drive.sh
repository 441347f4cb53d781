# Starts the domain in the directory $1 and uses its agent. Run it in new namespaces of processes and mounts: libvirt's
# driver runs inside of virsh, and QEMU ends with this script.
set -e
directory=$1
mkdir -p "$directory/libvirt/etc"
cat >"$directory/libvirt/etc/qemu.conf" <<END
stdio_handler = "file"
security_driver = "none"
user = "root"
group = "root"
namespaces = []
cgroup_controllers = []
END
# Debian's libvirt wants this account, which only the package with its system service creates.
{ cat /etc/passwd; echo "libvirt-qemu:x:64055:64055::/:/bin/false"; } >"$directory/passwd"
{ cat /etc/group; echo "libvirt-qemu:x:64055:"; } >"$directory/group"
mount --bind "$directory/passwd" /etc/passwd
mount --bind "$directory/group" /etc/group

v() { virsh -q -c "qemu:///embed?root=$directory/libvirt" "$@"; }
v create "$directory/libvirt.xml"
until v domifaddr node7 --source agent | grep 10.77.0.7/24; do sleep 0.5; done
v guestinfo node7 --os --hostname
v domtime node7
# virsh fails if the machine is gone before libvirt has heard of its end.
v shutdown node7 --mode agent || true
while v list | grep -q node7; do sleep 0.2; done
