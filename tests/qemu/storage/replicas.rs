//! A pool mirrored over two disk images: bit rot, a missing disk, and resynchronisation.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::qemu::devices::{Device, DeviceKind};
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

const MEBIBYTES: u64 = 32;
const WITHIN: Duration = Duration::from_secs(60);
/// The byte offset of the pool on this test's disks.
const POOL_FIRST: usize = (1 + 4 + 4) << 20;

fn boot(images: &[&Path]) -> anyhow::Result<Guest> {
    let config = QemuConfig::new(Boot::Pvh).cores(1).memory_mib(128);
    let config = images
        .iter()
        .enumerate()
        .fold(config, |config, (at, image)| {
            let role = DeviceKind::Disk(image.to_path_buf());
            config.with_device(Device::new(&format!("disk{at}"), role))
        });
    Guest::boot_plain(&config)
}

fn wait_for(guest: &mut Guest, state: &str) -> anyhow::Result<()> {
    poll::until(&format!("a pool that is {state}"), WITHIN, || {
        let status = guest.run("storage status")?;
        let pool = status.fields("pool").ok();
        Ok(pool
            .is_some_and(|pool| pool["state"] == state)
            .then_some(()))
    })
}

/// Scrubs until a pass completes without repairs.
fn scrub_until_clean(guest: &mut Guest) -> anyhow::Result<()> {
    poll::until("a scrub that has nothing to mend", WITHIN, || {
        // May fail if a scrub is still running.
        guest.try_run("storage scrub")?;
        let status = guest.run("storage status")?;
        let what = status.column("scrub", "name")?;
        let states = status.column("scrub", "state")?;
        let at = (0..what.len()).find(|at| *what[*at] == "check" && *states[*at] == "ended");
        let Some(at) = at else { return Ok(None) };
        let lost = status.column("scrub", "lost")?;
        ensure!(*lost[at] == 0, "the scrub has lost {}", lost[at]);
        let repaired = status.column("scrub", "repaired")?;
        Ok((*repaired[at] == 0).then_some(()))
    })
}

fn offsets_of(image: &Path, text: &str) -> anyhow::Result<Vec<usize>> {
    let bytes = fs::read(image)?;
    let blocks = (POOL_FIRST..bytes.len()).step_by(4096);
    let used = blocks.filter(|at| bytes[*at..][..4096] != [0; 4096]);
    let offsets = used.flat_map(|at| at..at + 4096);
    Ok(offsets
        .filter(|at| bytes[*at..].starts_with(text.as_bytes()))
        .collect())
}

/// Flips a bit in every occurrence of `text`; returns the number of occurrences.
fn corrupt(image: &Path, text: &str) -> anyhow::Result<usize> {
    let offsets = offsets_of(image, text)?;
    let mut bytes = fs::read(image)?;
    for at in &offsets {
        bytes[*at] ^= 0x20;
    }
    fs::write(image, bytes)?;
    Ok(offsets.len())
}

fn two_images(scratch: &TempDir) -> anyhow::Result<[PathBuf; 2]> {
    let paths = ["first.img", "second.img"].map(|name| scratch.path().join(name));
    for path in &paths {
        fs::File::create(path)?.set_len(MEBIBYTES << 20)?;
    }
    Ok(paths)
}

#[test]
fn a_pool_over_two_disks_outlives_either() -> anyhow::Result<()> {
    const OLD: &str = "a value that rots";
    const NEW: &str = "a value put while degraded";
    let scratch = TempDir::new()?;
    let [first, second] = two_images(&scratch)?;

    let mut guest = boot(&[&first, &second])?;
    guest.format("disk0")?;
    wait_for(&mut guest, "ready")?;
    guest.run("storage create bag --type object --size 1M")?;
    guest.run(&format!("storage keys put bag old \"{OLD}\""))?;
    guest.format("disk1")?;
    poll::until("the second disk as a member", WITHIN, || {
        Ok(guest.try_run("storage join disk1")?.0.then_some(()))
    })?;
    wait_for(&mut guest, "ready")?;
    guest.check_health()?;
    drop(guest);

    // The second disk received a copy of the existing data when it joined. Corrupt that copy.
    ensure!(corrupt(&second, OLD)? > 0, "the second disk was not filled");
    let mut guest = boot(&[&first, &second])?;
    wait_for(&mut guest, "ready").context("with a rotten block")?;
    guest.expect_output("storage keys get bag old", OLD)?;
    scrub_until_clean(&mut guest)?;
    guest.check_health()?;
    drop(guest);
    let same = offsets_of(&first, OLD)?;
    ensure!(
        !same.is_empty() && same == offsets_of(&second, OLD)?,
        "the disks do not agree"
    );

    let mut guest = boot(&[&first])?;
    wait_for(&mut guest, "waiting").context("without the second disk")?;
    ensure!(
        !guest.try_run("storage keys get bag old")?.0,
        "it did not wait"
    );
    guest.run("storage degraded")?;
    wait_for(&mut guest, "degraded")?;
    guest.run(&format!("storage keys put bag new \"{NEW}\""))?;
    guest.check_health()?;
    drop(guest);

    // The first disk is marked as having the newest data, so the pool does not wait for the second disk.
    let mut guest = boot(&[&first])?;
    wait_for(&mut guest, "degraded")?;
    drop(guest);

    let mut guest = boot(&[&second, &first])?;
    wait_for(&mut guest, "ready").context("with both again")?;
    guest.expect_output("storage keys get bag new", NEW)?;
    guest.check_health()?;
    drop(guest);

    let mut guest = boot(&[&second])?;
    wait_for(&mut guest, "waiting").context("with the second disk alone")?;
    guest.run("storage degraded")?;
    wait_for(&mut guest, "degraded")?;
    guest.expect_output("storage keys get bag old", OLD)?;
    guest.expect_output("storage keys get bag new", NEW)?;
    guest.check_health()
}
