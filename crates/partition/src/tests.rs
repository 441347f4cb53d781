//! Tests of reading and formatting disks.

use super::*;
use crate::gpt::GptGeometry;
use crate::layouts::FormatOutcome;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};
use rayos_block::rig::RamDisks;
use rayos_block::{IoCompletion, IoOwner, IoRequest, SubmitIo};
use std::string::String;
use std::vec;

const SECTORS: u64 = 65_536;

struct Fixture {
    rig: RamDisks,
    layouts: DiskLayouts,
}

impl Fixture {
    fn new() -> Self {
        let mut rig = RamDisks::new(&[SECTORS]);
        let layouts = DiskLayouts::new(7, &mut rig);
        Self { rig, layouts }
    }

    /// Completes the next request, if there is one.
    fn step(&mut self) -> Option<()> {
        self.layouts.step(Instant::ZERO, &mut self.rig);
        let done = self.rig.complete_next()?;
        if done.request.tag.owner == IoOwner::Layout {
            self.layouts.on_done(Instant::ZERO, done, &mut self.rig);
        }
        Some(())
    }

    fn run_until_idle(&mut self) {
        assert!((0..1000).any(|_| self.step().is_none()), "it never ends");
    }

    fn open(&mut self, code: Option<u32>) -> Result<Receiver<FormatOutcome>, &'static str> {
        let (reply, response) = channel();
        let request = FormatRequest::Format { disk: 0, code };
        self.layouts.start_format(reply, request, None, &self.rig)?;
        Ok(response)
    }

    /// Returns the number of report blocks, or the error.
    fn format(&mut self, code: Option<u32>) -> Result<usize, String> {
        let response = self.open(code)?;
        self.run_until_idle();
        outcome(&response)
    }

    /// The confirmation code for the disk's current contents.
    fn code(&self) -> u32 {
        let disk = &self.rig.disks[0];
        let geometry = GptGeometry::of(&self.rig.facts(0).unwrap());
        let back = disk.len() - geometry.table_bytes(false);
        let front = &disk[..geometry.table_bytes(true)];
        let edges = content::GptSectors {
            disk: 0,
            geometry,
            bytes: &[front, &disk[back..]].concat(),
            other_data: content::OtherData::default(),
        };
        edges.confirmation_code()
    }

    fn has_written(&self) -> bool {
        let mut done = self.rig.done.iter();
        done.any(|(operation, _, _)| *operation == DiskOperation::Write)
    }
}

#[test]
fn formatting_a_blank_disk_shows_a_plan_and_needs_the_code() {
    let mut fixture = Fixture::new();
    fixture.run_until_idle();
    assert_eq!(fixture.layouts.state(0).name(), "blank");
    assert_eq!(fixture.format(None), Ok(3));
    assert!(!fixture.has_written());
    let code = fixture.code();
    let error = fixture.format(Some(code ^ 1)).unwrap_err();
    assert!(error.contains("wrong code"), "{error}");
    assert!(!fixture.has_written());
    assert_eq!(fixture.format(Some(code)), Ok(2));
    let layout = DiskLayout::plan(0, SECTORS).unwrap();
    let damage = None;
    let ours = DiskState::Known(DiskContents::Ours { layout, damage });
    assert_eq!(fixture.layouts.state(0), ours);
    // The code is no longer valid, because the contents have changed.
    assert!(fixture.format(Some(code)).is_err());
}

#[test]
fn data_in_a_lost_first_partition_is_identified_before_formatting() {
    let mut fixture = Fixture::new();
    let partition = 2048 * SECTOR_BYTES;
    fixture.rig.disks[0][partition + 1080..][..2].copy_from_slice(&[0x53, 0xef]);
    fixture.run_until_idle();
    let what = "an ext2, ext3 or ext4 file system";
    let lost = DiskState::Known(DiskContents::Unpartitioned { what });
    assert_eq!(fixture.layouts.state(0), lost);
    assert_eq!(fixture.format(None), Ok(3));
    assert!(!fixture.has_written());
    let code = fixture.code();
    assert_eq!(fixture.format(Some(code)), Ok(2));
}

#[test]
fn a_disk_of_another_system_is_never_written_to() {
    let marks: [(usize, &[u8]); 5] = [
        (510, &[0x55, 0xaa]),
        (512, b"EFI PART"),
        (9000, b"x"),
        // ISO 9660, and Btrfs.
        (0x8001, b"CD001"),
        (0x1_0040, b"_BHRfS_M"),
    ];
    for (at, mark) in marks {
        let mut fixture = Fixture::new();
        fixture.rig.disks[0][at..at + mark.len()].copy_from_slice(mark);
        let before = fixture.rig.disks[0].clone();
        fixture.run_until_idle();
        let code = fixture.code();
        for code in [None, Some(code)] {
            let error = fixture.format(code).unwrap_err();
            assert!(error.contains("disk zero"), "{error}");
        }
        assert!(!fixture.has_written() && fixture.rig.disks[0] == before);
    }
}

#[test]
fn formatting_waits_for_other_requests() {
    let mut fixture = Fixture::new();
    let id = start_blocked_format(&mut fixture);
    fixture.layouts.step(Instant::ZERO, &mut fixture.rig);
    assert_eq!(fixture.layouts.state(0), DiskState::Formatting);
    assert_eq!(fixture.rig.waiting.len(), 1);
    let _ = fixture.rig.complete_next();
    fixture.run_until_idle();
    assert_eq!(outcome(&id), Ok(2));
}

#[test]
fn a_disk_that_fails_during_formatting_is_unreadable() {
    let mut fixture = Fixture::new();
    fixture.run_until_idle();
    let code = fixture.code();
    fixture.rig.bad_sectors.push(SECTORS - 1);
    let error = fixture.format(Some(code)).unwrap_err();
    assert!(error.contains("65535"), "{error}");
    assert_eq!(fixture.layouts.state(0).name(), "unreadable");
    assert!(!fixture.has_written());
}

#[test]
fn a_power_cut_during_formatting_leaves_the_disk_blank_or_complete() {
    let mut whole = 0;
    for cut in 0..80 {
        let mut fixture = Fixture::new();
        fixture.run_until_idle();
        let code = fixture.code();
        let _pending = fixture.open(Some(code)).unwrap();
        for _ in 0..cut {
            fixture.step();
        }
        let mut later = Fixture::new();
        later.rig.disks = fixture.rig.disks;
        later.run_until_idle();
        let state = later.layouts.state(0);
        whole += usize::from(state.layout().is_some());
        let is_blank = state == DiskState::Known(DiskContents::Blank);
        assert!(
            is_blank || state.layout().is_some(),
            "after {cut}: {state:?}"
        );
    }
    assert!(whole > 0);
}

fn outcome(response: &Receiver<FormatOutcome>) -> Result<usize, String> {
    let mut report = Report::new();
    let response = response.try_recv().expect("it has ended");
    response
        .expect("it was not cancelled")
        .report(u64::MAX, &mut report);
    match report.error() {
        Some(error) => Err(error.into()),
        None => Ok(report.block_count()),
    }
}

/// Starts a confirmed format that waits for another owner's request to complete.
fn start_blocked_format(fixture: &mut Fixture) -> Receiver<FormatOutcome> {
    fixture.run_until_idle();
    let code = fixture.code();
    let id = fixture.open(Some(code)).unwrap();
    for edge in ["partition", "front", "back"] {
        fixture.layouts.step(Instant::ZERO, &mut fixture.rig);
        let done = fixture.rig.complete_next().unwrap();
        if edge == "back" {
            let flush = IoRequest::for_kernel(IoOwner::Raw(None), 0, DiskOperation::Flush, 0, 0);
            fixture.rig.submit(Instant::ZERO, flush).unwrap();
        }
        fixture
            .layouts
            .on_done(Instant::ZERO, done, &mut fixture.rig);
    }
    assert_eq!(fixture.layouts.state(0), DiskState::Formatting);
    id
}

#[test]
fn a_disk_unplugged_before_formatting_is_not_confused_with_its_replacement() {
    let mut fixture = Fixture::new();
    let id = start_blocked_format(&mut fixture);
    fixture.rig.waiting.clear();
    fixture.rig.disks.clear();
    fixture.run_until_idle();
    let error = outcome(&id).unwrap_err();
    assert!(error.contains("unplugged"), "{error}");
    fixture.run_until_idle();
    assert_eq!(fixture.layouts.state(0), DiskState::Absent);
    // A replacement disk is only probed.
    fixture
        .rig
        .disks
        .push(vec![7; SECTORS as usize * SECTOR_BYTES]);
    fixture.run_until_idle();
    assert_eq!(fixture.layouts.state(0).name(), "foreign");
    assert!(!fixture.has_written());
}

#[test]
fn a_code_is_of_no_use_once_the_disk_was_written_to() {
    let mut fixture = Fixture::new();
    let id = start_blocked_format(&mut fixture);
    fixture.rig.waiting.clear();
    fixture.rig.disks[0][600] = 1;
    fixture.layouts.reprobe(0);
    fixture.run_until_idle();
    assert!(outcome(&id).is_err());
    assert!(!fixture.has_written());
    assert_eq!(fixture.layouts.state(0).name(), "foreign");
}

#[test]
fn a_write_during_a_probe_is_detected() {
    let mut fixture = Fixture::new();
    fixture.step().unwrap();
    fixture.rig.disks[0][600] = 1;
    fixture.layouts.reprobe(0);
    fixture.run_until_idle();
    assert_eq!(fixture.layouts.state(0).name(), "foreign");
}

#[test]
fn a_disk_with_blocks_above_4096_bytes_is_unsupported_and_not_probed_again() {
    let mut fixture = Fixture::new();
    fixture.rig.block_sectors = vec![16];
    fixture.run_until_idle();
    assert_eq!(fixture.layouts.state(0).name(), "unfit");
    assert_eq!(fixture.layouts.next_deadline(), None);
}

#[test]
fn cancelling_before_the_first_write_leaves_the_disk_untouched() {
    let mut fixture = Fixture::new();
    fixture.run_until_idle();
    // Cancel during the probe, and while waiting for other requests.
    let code = fixture.code();
    let id = fixture.open(Some(code)).unwrap();
    fixture.layouts.step(Instant::ZERO, &mut fixture.rig);
    drop(id);
    fixture.run_until_idle();
    let id = start_blocked_format(&mut fixture);
    drop(id);
    fixture.run_until_idle();
    assert!(!fixture.has_written());
    assert_eq!(fixture.layouts.state(0).name(), "blank");
    // Cancelling after the first write does not stop the format.
    let id = fixture.open(Some(code)).unwrap();
    for _ in 0..4 {
        fixture.step().unwrap();
    }
    drop(id);
    fixture.run_until_idle();
    assert!(fixture.layouts.state(0).layout().is_some());
}

impl Fixture {
    /// Creates a fixture with a foreign disk and `count` USB sticks, each with a 600-sector BIOS image.
    fn with_sticks(count: usize) -> Self {
        let mut fixture = Self::new();
        fixture.rig.disks[0].resize(100 << 20, 0);
        fixture.rig.disks[0][9000] = 1;
        let mut stick = vec![0; 601 * SECTOR_BYTES];
        rayos_base::prng::Prng::new(1).fill(&mut stick[SECTOR_BYTES..]);
        stick[450..459].copy_from_slice(&[0x20, 0, 0, 0, 1, 0, 0, 0, 88]);
        stick[466..476].copy_from_slice(&[0x0c, 0, 0, 0, 89, 0, 0, 0, 0, 2]);
        fixture.rig.disks.extend(vec![stick; count]);
        fixture.run_until_idle();
        fixture
    }

    /// Runs an installation, calling `between` after each disk request.
    fn install(&mut self, code: Option<u32>, between: fn(&mut RamDisks)) -> Result<usize, String> {
        let (reply, response) = channel();
        self.layouts.start_format(
            reply,
            FormatRequest::Install { disk: 0, code },
            None,
            &self.rig,
        )?;
        self.layouts.step(Instant::ZERO, &mut self.rig);
        while let Some(done) = self.rig.complete_next() {
            between(&mut self.rig);
            self.layouts.on_done(Instant::ZERO, done, &mut self.rig);
        }
        self.run_until_idle();
        outcome(&response)
    }
}

#[test]
fn the_table_is_written_only_after_the_whole_boot_image() {
    let mut fixture = Fixture::with_sticks(1);
    assert_eq!(fixture.install(None, |_| {}), Ok(3));
    assert!(fixture.install(Some(fixture.code() ^ 1), |_| {}).is_err());
    assert!(!fixture.has_written());
    let check = |rig: &mut RamDisks| {
        let is_copied = rig.disks[0][1 << 20..].starts_with(&rig.disks[1][SECTOR_BYTES..]);
        assert!(is_copied || !gpt::is_protective(&rig.disks[0]));
    };
    assert_eq!(fixture.install(Some(fixture.code()), check), Ok(1));
    assert!(gpt::is_protective(&fixture.rig.disks[0]));
    assert_eq!(
        fixture.layouts.state(0).layout().unwrap().exchange.first,
        4096 + 2 * crate::install::UPDATE_SLOT_SECTORS_MIN
    );
}

#[test]
fn an_installation_discards_the_old_contents_and_goes_on_if_that_fails() {
    const OLD: u64 = 150_000;
    for is_failing in [false, true] {
        let mut fixture = Fixture::with_sticks(1);
        fixture.rig.disks[0][OLD as usize * SECTOR_BYTES] = 1;
        fixture.rig.bad_sectors.extend(is_failing.then_some(OLD));
        assert_eq!(fixture.install(Some(fixture.code()), |_| {}), Ok(1));
        assert!(fixture.layouts.state(0).layout().is_some());
        let is_kept = fixture.rig.disks[0][OLD as usize * SECTOR_BYTES] == 1;
        assert_eq!(is_kept, is_failing);
    }
}

#[test]
fn an_installation_shows_its_progress_and_stops_discarding_on_a_slow_disk() {
    let mut fixture = Fixture::with_sticks(1);
    fixture.rig.disks[0] = vec![0; 1 << 30];
    let (reply, response) = channel();
    let code = Some(fixture.code());
    let request = FormatRequest::Install { disk: 0, code };
    let layouts = &mut fixture.layouts;
    layouts
        .start_format(reply, request, None, &fixture.rig)
        .unwrap();

    let mut now = Instant::ZERO;
    let mut progress = vec![];
    layouts.step(now, &mut fixture.rig);
    while let Some(request) = fixture.rig.waiting.pop_front() {
        let done = if request.operation == DiskOperation::Discard {
            progress.push(layouts.discarded_percent());
            now = now + Duration::from_secs(40);
            let result = Ok(());
            IoCompletion { request, result }
        } else {
            fixture.rig.execute(request)
        };
        layouts.on_done(now, done, &mut fixture.rig);
    }

    assert_eq!(progress, [Some(0), Some(25)]);
    assert_eq!(
        (outcome(&response), layouts.discarded_percent()),
        (Ok(1), None)
    );
}

#[test]
fn an_installation_needs_one_readable_image_and_a_disk_that_keeps_it() {
    let fails = |sticks, between, reason| {
        let mut fixture = Fixture::with_sticks(sticks);
        let error = fixture.install(Some(fixture.code()), between).unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert!(!gpt::is_protective(&fixture.rig.disks[0]));
        assert!(!fixture.layouts.state(0).is_unreadable());
    };
    fails(0, |_| {}, "no other disk");
    fails(2, |_| {}, "several disks");
    fails(
        1,
        |rig| rig.bad_sectors.push(300),
        "cannot read the boot image",
    );
    fails(
        1,
        |rig| rig.disks[0][1 << 20] ^= 1,
        "does not return what was written",
    );
}

#[test]
fn either_table_identifies_a_disk_with_large_blocks() {
    for block_sectors in [2, 4, 8] {
        let mut fixture = Fixture::new();
        fixture.rig.block_sectors = vec![block_sectors];
        assert_eq!(fixture.format(Some(fixture.code())), Ok(2));
        let layout = DiskLayout::plan(0, SECTORS).unwrap();
        let damage = Some(gpt::GptError::Absent);
        for header in [block_sectors, SECTORS - block_sectors] {
            fixture.rig.disks[0][header as usize * SECTOR_BYTES] ^= 1;
            fixture.layouts.reprobe(0);
            fixture.run_until_idle();
            assert_eq!(
                fixture.layouts.state(0),
                DiskState::Known(DiskContents::Ours { layout, damage })
            );
            fixture.rig.disks[0][header as usize * SECTOR_BYTES] ^= 1;
        }
    }
}

#[test]
fn a_bios_image_is_not_installed_on_a_disk_with_large_blocks() {
    let mut fixture = Fixture::with_sticks(1);
    fixture.rig.block_sectors = vec![8];
    let error = fixture.install(Some(fixture.code()), |_| {}).unwrap_err();
    assert!(
        error.contains("a BIOS cannot boot from 4096-byte sectors"),
        "{error}"
    );
    assert!(!fixture.has_written());
}

#[test]
fn the_pool_partition_of_an_enlarged_disk_is_extended_whenever_the_power_is_cut() {
    let mut formatted = Fixture::new();
    formatted.run_until_idle();
    assert_eq!(formatted.format(Some(formatted.code())), Ok(2));
    let old = DiskLayout::plan(0, SECTORS).unwrap();

    let boot = |disk: &[u8]| {
        let mut fixture = Fixture::new();
        fixture.rig.disks[0] = disk.into();
        fixture.run_until_idle();
        fixture
    };

    let mut before = formatted.rig.disks[0].clone();
    before.resize((SECTORS as usize + 4096) * SECTOR_BYTES, 0);
    before[..4].copy_from_slice(b"code");
    let extended = boot(&before);

    let mut layout = old;
    let damage = None;
    layout.pool.sectors += 4096;
    let ours = DiskState::Known(DiskContents::Ours { layout, damage });
    assert_eq!(extended.layouts.state(0), ours);
    let after = &extended.rig.disks[0];
    assert!(after.starts_with(b"code") && !boot(after).has_written());

    // The backup is written first. Of the sectors of one write, any may be missing.
    let backup = after.len() - 33 * SECTOR_BYTES..after.len();
    for written in [backup, 0..34 * SECTOR_BYTES] {
        let sectors = written.clone().step_by(SECTOR_BYTES);
        let sectors = sectors.map(|at| at..at + SECTOR_BYTES);
        for sector in sectors.filter(|it| before[it.clone()] != after[it.clone()]) {
            let mut torn = before.clone();
            torn[sector.clone()].copy_from_slice(&after[sector]);
            assert_eq!(boot(&torn).layouts.state(0).layout(), Some(&layout));
        }
        before[written.clone()].copy_from_slice(&after[written]);
    }

    let changes = extended
        .rig
        .done
        .iter()
        .filter(|it| it.0 != DiskOperation::Read);
    let changes = changes.map(|it| (it.0 == DiskOperation::Write).then_some(it.1));
    assert!(changes.eq([Some(SECTORS + 4096 - 33), None, Some(0), None]));
}
