//! A power cut at any moment loses nothing that was acknowledged.
//!
//! QEMU is killed while commands modify the disk. After the next boot, every acknowledged change is present, and the
//! command in flight has been applied completely or not at all.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rayos_base::prng::Prng;
use rayos_sim::life::{StorageOperation, StorageState, VOLUME};
use rayos_tests::cut_state::read;
use rayos_tests::lab::blank_image;
use rayos_tests::lab::guest::Guest;
use rayos_tests::{form, poll};
use xtask::qemu::devices::{Device, HardwareModel};
use xtask::qemu::{Boot, QemuConfig};
use xtask::session::SessionError;
use xtask::workspace::TempDir;

const MEBIBYTES: u64 = 32;
const WITHIN: Duration = Duration::from_secs(60);
/// The exclusive upper bound on the number of operations that run before a power cut is scheduled. These operations
/// ensure that data is written even on a slow host.
const UNCUT_OPERATIONS_BELOW: u64 = 4;
/// Maximum time from the end of a boot's uninterrupted operations to the power cut.
const CUT_DELAY_MS_MAX: u64 = 150;
/// The number of power cuts. `crates/sim/tests/storage/power_cut.rs` already cuts at every write, so these cuts only
/// add coverage of the real drivers. There is one for each number of uninterrupted operations.
const CUTS: u64 = UNCUT_OPERATIONS_BELOW;
/// Each cut takes about four seconds without KVM.
const CUTS_LONG: u64 = 200;

fn boot(disk: &Device) -> anyhow::Result<Guest> {
    let config = QemuConfig::new(Boot::Pvh)
        .cores(1)
        .memory_mib(128)
        .setting("disk-key=0123456789abcdef0123456789abcdef")
        .with_device(disk.clone());
    Guest::boot_plain(&config)
}

/// Waits until the disk is ready.
fn wait_until_ready(guest: &mut Guest) -> anyhow::Result<()> {
    poll::until("the disk", WITHIN, || {
        let is_there =
            guest.try_run("ls")?.0 && guest.try_run("storage status")?.1.contains("\"ready\"");
        Ok(is_there.then_some(()))
    })
}

/// Formats the disk and creates an object volume.
fn prepare(disk: &Device, is_encrypted: bool) -> anyhow::Result<()> {
    let mut guest = boot(disk)?;
    if is_encrypted {
        guest.format_encrypted("disk0")?;
    } else {
        guest.format("disk0")?;
    }
    wait_until_ready(&mut guest)?;
    guest.run(&format!("storage create {VOLUME} --type object --size 4M"))?;
    Ok(())
}

/// Runs a random operation. Returns the operation if the kernel did not acknowledge it in time.
fn attempt(
    guest: &mut Guest,
    state: &mut StorageState,
    prng: &mut Prng,
    within: Duration,
) -> anyhow::Result<Option<StorageOperation>> {
    let operation = state.random_operation(prng);
    match guest.session.run_within(&operation.command(), within) {
        Ok(answer) => {
            ensure!(answer.ok, "{}: {}", operation.command(), answer.output);
            state.apply(&operation);
            Ok(None)
        }
        Err(SessionError::TimedOut { .. }) => Ok(Some(operation)),
        Err(failure) => bail!("{}: {failure}", operation.command()),
    }
}

/// Runs `uncut` operations, and then continues until a random deadline. Returns the operation in flight at the
/// deadline.
fn run_until_cut(
    guest: &mut Guest,
    state: &mut StorageState,
    prng: &mut Prng,
    uncut: u64,
) -> anyhow::Result<StorageOperation> {
    for _ in 0..uncut {
        if let Some(operation) = attempt(guest, state, prng, WITHIN)? {
            bail!("{}: no answer", operation.command());
        }
    }
    let end = Instant::now() + Duration::from_millis(prng.below(CUT_DELAY_MS_MAX));
    loop {
        let left = end.saturating_duration_since(Instant::now());
        if let Some(running) = attempt(guest, state, prng, left)? {
            return Ok(running);
        }
    }
}

/// Checks the disk against `state`, and updates `state`. The interrupted operation may or may not have been applied.
fn reconcile(
    guest: &mut Guest,
    state: &mut StorageState,
    running: Option<&StorageOperation>,
) -> anyhow::Result<()> {
    let seen = read(guest)?;
    if state.matches(&seen) {
        return Ok(());
    }
    let mut other = state.clone();
    if let Some(operation) = running {
        other.apply(operation);
    }
    ensure!(
        other.matches(&seen),
        "expected {}\nor {}\nfound again: {}, status {:?}",
        state.difference(&seen),
        other.difference(&seen),
        state.difference(&read(guest)?),
        guest.run("status all")?,
    );
    *state = other;
    Ok(())
}

/// Checks that all allocated data is readable and the audit chain is intact across boots.
fn check_integrity(guest: &mut Guest) -> anyhow::Result<()> {
    let found = guest.run("storage scrub")?;
    let scrub = found.fields("scrub")?;
    ensure!(
        scrub["state"] == "ended" && scrub["lost"] == 0,
        "the scrub: {scrub:?}"
    );
    ensure!(
        guest
            .run("storage status")?
            .number("pool", "refcount_underflows")?
            == 0,
        "the map contradicts itself"
    );
    // This number is missing if the exchange partition was too damaged to be repaired.
    guest.run("df")?.number("files", "reclaimed_bytes")?;
    let report = guest.run("audit verify")?;
    let on_disk = report.fields("on disk")?;
    ensure!(on_disk["result"] == "the chain is intact", "{on_disk:?}");
    guest.check_health()
}

/// Runs `cuts` power cuts; returns the image as repaired by the last boot.
fn run_cuts(
    scratch: &TempDir,
    seed: u64,
    cuts: u64,
    model: Option<HardwareModel>,
    sector_bytes: u64,
) -> anyhow::Result<PathBuf> {
    let image = blank_image(scratch, MEBIBYTES)?;
    let disk = Device {
        model,
        ..Device::disk(image.clone()).with_sector_bytes(sector_bytes)
    };
    // One run covers both layers that transform sectors.
    prepare(&disk, sector_bytes == 4096)?;

    let mut prng = Prng::new(seed);
    let mut state = StorageState::default();
    let mut running = None;
    for cut in 0..=cuts {
        let context = || format!("seed {seed}, after {cut} cuts");
        let mut guest = boot(&disk).with_context(context)?;
        wait_until_ready(&mut guest).with_context(context)?;
        reconcile(&mut guest, &mut state, running.as_ref()).with_context(context)?;
        check_integrity(&mut guest).with_context(context)?;

        if cut < cuts {
            let uncut = cut % UNCUT_OPERATIONS_BELOW;
            running = Some(
                run_until_cut(&mut guest, &mut state, &mut prng, uncut).with_context(context)?,
            );
        }
        // Dropping the guest kills QEMU.
    }

    let acknowledged = state.operation_count();
    ensure!(
        acknowledged > cuts,
        "only {acknowledged} acts were acknowledged"
    );
    Ok(image)
}

fn cuts() -> u64 {
    form::short_or_long(CUTS, CUTS_LONG)
}

#[test]
#[ignore = "`fsck_finds_no_error_after_power_cuts` makes the same checks, and is the short form"]
fn nothing_acknowledged_is_lost_when_the_power_goes_at_any_moment() -> anyhow::Result<()> {
    run_cuts(
        &TempDir::new()?,
        1,
        cuts(),
        HardwareModel::disk_from_env(),
        512,
    )
    .map(drop)
}

#[test]
fn nothing_acknowledged_is_lost_on_an_encrypted_disk_with_4096_byte_sectors() -> anyhow::Result<()>
{
    run_cuts(
        &TempDir::new()?,
        4,
        form::short_or_long(CUTS, CUTS_LONG / 3),
        Some(HardwareModel::NVME),
        4096,
    )
    .map(drop)
}

mod interop {
    use rayos_tests::exchange::ExchangePartition;

    use super::*;

    /// The number of cuts for the other disk models, which only the long form tests. A model selected with `RAYOS_DISK`
    /// gets the full number of cuts.
    const CUTS_OTHER_DISKS: u64 = 10;

    fn run_cuts_with_fsck(
        seed: u64,
        cuts: u64,
        model: Option<HardwareModel>,
    ) -> anyhow::Result<()> {
        let scratch = TempDir::new()?;
        ExchangePartition::in_image(&run_cuts(&scratch, seed, cuts, model, 512)?)?.fsck()
    }

    #[test]
    fn fsck_finds_no_error_after_power_cuts() -> anyhow::Result<()> {
        run_cuts_with_fsck(2, cuts(), HardwareModel::disk_from_env())
    }

    #[test]
    #[ignore = "it cuts the power of four more machines"]
    fn fsck_finds_no_error_after_power_cuts_on_other_disk_models() {
        for model in HardwareModel::DISKS {
            run_cuts_with_fsck(3, CUTS_OTHER_DISKS, Some(model))
                .context(model.name)
                .unwrap();
        }
    }
}

#[test]
fn data_near_the_end_of_a_disk_of_4_tib_survives_on_a_small_machine() -> anyhow::Result<()> {
    const TEXT: &str = "near-the-end";
    let scratch = TempDir::new()?;
    let image = blank_image(&scratch, 4 << 20)?;
    let config = QemuConfig::new(Boot::Pvh)
        .memory_mib(256)
        .with_device(Device::disk(&image));
    let mut guest = Guest::boot_plain(&config)?;
    let began = Instant::now();
    guest.format("disk0")?;
    wait_until_ready(&mut guest)?;
    println!("formatted and mounted in {:?}", began.elapsed());
    guest.run("storage create db --type block --size 3T")?;
    guest.run(&format!("storage write db 2T {TEXT}"))?;
    drop(guest);

    let mut end = vec![0; 32 << 20];
    File::open(&image)?.read_exact_at(&mut end, (4 << 40) - (32 << 20))?;
    ensure!(end.chunks(4096).any(|it| it.starts_with(TEXT.as_bytes())));

    let began = Instant::now();
    let mut guest = Guest::boot_plain(&config)?;
    wait_until_ready(&mut guest)?;
    println!("booted and mounted in {:?}", began.elapsed());
    let status = guest.run("storage status")?;
    ensure!(status.number("pool", "size_bytes")? > 4000 << 30);
    ensure!(status.number("pool", "rebuilds")? == 0);
    guest.expect_output("storage read db 2T --count 12", TEXT)?;
    ensure!(guest.run("storage scrub")?.number("scrub", "lost")? == 0);
    guest.check_health()
}
