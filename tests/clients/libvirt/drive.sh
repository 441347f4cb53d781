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

said=$directory/said
# Repeats a command until virsh has said a text.
ask() {
    until grep -qs "$2" "$said"; do
        echo "$1"
        sleep 0.5
    done
}
# One virsh for all of it: only while it runs does libvirt hear that the agent has come up.
{
    echo "create $directory/libvirt.xml"
    ask "domifaddr node7 --source agent" 10.77.0.7/24
    echo "guestinfo node7 --os --hostname; domtime node7; shutdown node7 --mode agent"
    ask "domstate node7" "failed to get domain"
} | virsh -q -c "qemu:///embed?root=$directory/libvirt" >"$said" 2>&1
cat "$said"
