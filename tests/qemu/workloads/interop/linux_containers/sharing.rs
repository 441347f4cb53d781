//! Containers that share volumes, and so a machine.

use anyhow::{Result, ensure};

use super::RegistrySite;

const COUNTER: &str = "sh -c 'while :; do echo >> /srv/ticks; sleep 1; done'";
/// The inner mount comes first.
const MOUNTS: &str =
    "-v right:/data/inner:ro -v left/new/deep:/data -v left/index.html:/etc/page:ro -v left:/left";

const CHECKS: &str = r#"set -ex
grep hello /etc/page
[ "$(stat -c %u /left)" = 1000 ]
[ "$(echo /left/*)" = "/left/index.html /left/new" ]
[ "$(ls -A /data/inner)" = ticks ]
echo shared > /data/note
for file in /etc/page /data/inner/new /proc/sysrq-trigger; do
    (echo > $file) 2>&1 | grep Read-only
done
[ "$(hostname)" = both ]
[ "$(ps | grep -c '[/]dev/init')" = 1 ]
orphan=$(sh -c 'sleep 1 & echo $!')
timeout 60 sh -c "while [ -e /proc/$orphan ]; do sleep 1; done"
for directory in /dev /dev/shm /run/secrets /tmp /data; do
    mknod $directory/disk b $(cat /sys/block/vd*/dev | head -n 1 | tr : ' ')
    head -c 1 $directory/disk 2>&1 | grep 'Permission denied'
done
unshare -U true 2>&1 | grep 'not permitted'
[ "$(open-vsock || echo $?)" = 1 ]
ln -s ../.. /data/out
"#;

/// Prints whether the counter is running.
const TICKS: &str = "containers exec both sh -c 'cp /data/inner/ticks /tmp; sleep 5; \
    cmp -s /data/inner/ticks /tmp/ticks && echo frozen || echo counting'";

fn run_line(name: &str, options: &str, command: &str) -> String {
    format!(
        "containers run busybox:1 --name {name} -u root --init --disk 64M --restart no {options} -- {command}"
    )
}

fn boot_id_line(name: &str) -> String {
    format!("containers exec {name} cat /proc/sys/kernel/random/boot_id")
}

#[test]
#[ignore = "it starts eight containers"]
fn containers_share_a_sandbox_and_its_volumes_but_not_their_fates() -> Result<()> {
    let mut site = RegistrySite::boot(1, 1024)?;
    site.put_secret("checks", CHECKS)?;
    site.run(&run_line("left", "-v left:/srv", "sleep 9999"))?;
    site.run(&run_line("right", "-v right:/srv:nocopy", COUNTER))?;
    let left = site.nodes.run(&boot_id_line("left"))?;
    let right = site.nodes.run(&boot_id_line("right"))?;
    ensure!(left != right, "both run in {left}");

    // This one joins the two machines.
    let options = format!(
        "{MOUNTS} --secret checks -m 32M --restart always --liveness 'exec:test ! -e /tmp/ill'"
    );
    site.run(&run_line("both", &options, "sleep 9999"))?;
    let machine = site.nodes.run(&boot_id_line("both"))?;
    let machine = machine.trim();
    site.wait_for(&boot_id_line("left"), machine)?;
    site.wait_for(&boot_id_line("right"), machine)?;
    site.wait_for(TICKS, "counting")?;
    site.run("containers exec both sh /run/secrets/checks")?;
    site.expect("containers exec left cat new/deep/note", true, "shared")?;
    site.expect("containers exec left ls /run/secrets", false, "No such")?;
    for (name, options, error) in [
        ("link", "-v left/new/deep/out:/a", "has a symbolic link"),
        ("admin", "-v left:/a --cap-add SYS_ADMIN", "with privileges"),
    ] {
        site.expect(&run_line(name, options, "true"), false, error)?;
    }
    site.run("containers exec left sh -c 'cp /etc/passwd new; echo mine > new/hosts'")?;
    site.run(&run_line("reader", "-v left/new:/etc:ro", "true"))?;
    site.expect("containers exec left cat new/hosts", true, "mine")?;

    site.run("containers pause right")?;
    site.wait_for(TICKS, "frozen")?;
    site.run("containers resume right")?;
    site.wait_for(TICKS, "counting")?;
    site.expect(
        "containers exec both tail /dev/zero",
        false,
        "lack of memory",
    )?;
    let status = site.wait_until("status", |it| it.contains("both has reached"))?;
    ensure!(!status.contains("left has reached"), "{status}");

    // Only a restart loses these files.
    site.run("containers exec left touch /tmp/same")?;
    site.run("containers exec both touch /tmp/ill")?;
    site.wait_for("containers exec both ls /tmp/ill", "No such")?;
    // Without the reaper, `sleep` would ignore SIGUSR1.
    site.run("containers stop both")?;
    site.expect("containers show both", true, "exit code 138")?;
    site.run("containers stop right")?;
    // One root disk is left, in two tables.
    site.wait_until("storage volumes", |it| it.matches("sandbox.").count() == 2)?;
    site.run("storage delete ext4.right")?;
    site.run("containers exec left ls /tmp/same")?;

    // Nothing syncs this file but the stop.
    site.run("containers exec left sh -c 'echo last words > will'")?;
    site.run("containers stop left")?;
    site.wait_until("vm list", |it| {
        !it.contains("left.") && !it.contains("right.")
    })?;
    site.run("containers start left")?;
    site.wait_for("containers exec left cat will", "last words")
}
