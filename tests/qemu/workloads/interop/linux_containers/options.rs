//! Docker's options, as the processes of a container see them.

use anyhow::Result;

use super::RegistrySite;

/// The image's busybox has the file capability `NET_RAW`, and does not run without it.
const OPTIONS: &str = "-u root --secret checks --disk 64M -v=site:/srv:ro -v=/etc/localtime:/etc/localtime:ro \
    --read-only --no-new-privileges --tmpfs=/v:size=1m,mode=750 --tmpfs=/srv/cache:exec,dev --shm-size=8mb \
    --ulimit=nofile=100:200 --cap-drop=ALL --cap-add=NET_RAW --cap-add=mknod --sysctl=net.core.somaxconn=77 \
    --add-host=db:10.1.2.3 --hostname=box.example --group-add=staff --stop-signal=HUP --stop-timeout=45s";

const CHECKS: &str = r#"set -ex
for file in /new /srv/new /proc/sys/kernel/core_pattern; do
    (echo > $file) 2>&1 | grep Read-only
done
grep hello /srv/index.html
touch /v/new /v/15/new /srv/cache/new
grep 'vdo /v/15 ext4 rw' /proc/mounts
grep ' /v tmpfs rw,nosuid,nodev,noexec.*size=1024k.*mode=750' /proc/mounts
grep ' /srv/cache ' /proc/mounts | grep -v noexec
grep ' /dev/shm .*size=8192k' /proc/mounts
for process in 1 self; do
    grep 'open files  *100  *200 ' /proc/$process/limits
    grep 'CapEff:.0000000008002000' /proc/$process/status
    grep 'NoNewPrivs:.1' /proc/$process/status
    grep 'Groups:.0 50' /proc/$process/status
done
grep -x 77 /proc/sys/net/core/somaxconn
grep -x '10.1.2.3 db' /etc/hosts
hostname | grep -x box.example
grep UTC /etc/timezone
tail -n 1 /etc/localtime | grep -x UTC0
mknod /srv/cache/volume b $(tr : ' ' < /sys/block/vda/dev)
dd if=/dev/zero of=/srv/cache/volume bs=4096 seek=9999 count=1 conv=notrunc,fsync 2>&1 | grep 'Input/output error'
"#;

/// A script that takes longer to exit than the default stop timeout.
const PROGRAM: &str = "trap \"sleep 12; exit 9\" HUP; sleep 9999 & wait";

#[test]
#[ignore = "it formats 15 volumes"]
fn dockers_options_bind_every_process_of_a_container() -> Result<()> {
    let mut site = RegistrySite::boot(1, 768)?;
    site.put_secret("checks", CHECKS)?;
    let volumes = Vec::from_iter((2..=15).map(|it| format!("-v=v{it}:/v/{it}"))).join(" ");
    site.run(&format!(
        "containers run busybox:1 {OPTIONS} {volumes} -- sh -c '{PROGRAM}'"
    ))?;
    site.run("containers exec busybox sh /run/secrets/checks")?;
    site.run("containers stop busybox")?;
    site.expect("containers list", true, "exit code 9")
}
