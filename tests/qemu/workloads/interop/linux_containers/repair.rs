//! Damaged file systems, `storage check` and `storage repair`.

use anyhow::Result;

use super::RegistrySite;

const DAMAGED: &str = "the file system of ext4.data is damaged; run storage repair ext4.data";
/// The summary of `status` breaks long lines.
const PROBLEMS: &str = "status problems | json";
/// Overwrites the magic number of the superblock.
const DAMAGE_SUPERBLOCK: &str = "storage write ext4.data 1080 xx";
const ERASE_START: &str = "set -e; sync; \
    mknod /raw/volume b $(tr : \" \" < /sys/block/vda/dev); \
    dd if=/dev/zero of=/raw/volume bs=1M count=1 conv=notrunc,fsync";

/// Goes on with the container `busybox`, whose machine has just panicked because its volume `data` is damaged.
pub(super) fn repair_after_panic(site: &mut RegistrySite) -> Result<()> {
    site.wait_for("log warn", &format!("busybox: {DAMAGED}"))?;
    site.wait_for(PROBLEMS, DAMAGED)?;
    site.expect("storage repair data", false, "containers stop busybox")?;
    site.run("containers stop busybox")?;

    // Linux writes the superblock when it unmounts the volume.
    site.wait_until("vm list", |it| !it.contains("busybox"))?;
    site.run(DAMAGE_SUPERBLOCK)?;
    site.expect("containers start busybox", false, DAMAGED)?;
    site.run("containers stop busybox")?;

    site.expect("storage repair data", true, "repaired")?;
    site.expect("storage snapshots", true, "repair-")?;
    site.wait_until(&format!("{PROBLEMS}; storage volumes"), |it| {
        !it.contains(DAMAGED) && !it.contains("check.")
    })?;
    site.run("containers start busybox")
}

#[test]
#[ignore = "it boots Linux twice"]
fn a_volume_whose_first_megabyte_is_erased_is_not_formatted() -> Result<()> {
    let mut site = RegistrySite::boot(1, 512)?;
    site.run("containers run busybox:1 -v data:/srv --tmpfs /raw:dev --restart always")?;
    site.run(&format!(
        "containers exec -u root busybox sh -c '{ERASE_START}'"
    ))?;
    site.nodes.cluster.crash(1)?;
    site.nodes.cluster.start(&[1])?;
    site.wait_for(PROBLEMS, DAMAGED)
}

#[test]
#[ignore = "it boots Linux in a cluster"]
fn a_distributed_volume_is_checked_and_repaired_from_another_node() -> Result<()> {
    let mut site = RegistrySite::boot(3, 768)?;
    site.wait_for("diststore start --replicas 3", "started")?;
    site.run("schedule run busybox:1 --name shop-db -d --volume data:/srv --disk 1G -- sh -c 'test -e kept && echo found it; touch kept; sync; exec serve'")?;
    let home = site.database_node()?;
    let other = home % 3 + 1;

    site.nodes.at = other;
    site.expect("storage check data", true, "clean")?;
    site.wait_until("storage volumes; storage snapshots", |it| {
        !it.contains("check:")
    })?;
    site.expect("storage repair data", false, "schedule scale shop-db 0")?;
    site.run("schedule scale shop-db 0")?;

    site.nodes.at = home;
    site.wait_until("vm list", |it| !it.contains("shop-db"))?;
    site.run(DAMAGE_SUPERBLOCK)?;

    site.nodes.at = other;
    site.expect("storage check data", false, DAMAGED)?;
    site.expect("storage repair data", true, "repaired")?;
    site.run("schedule scale shop-db 1")?;
    site.wait_for("schedule logs shop-db", "found it")
}
