//! Tests that power cuts leave files intact and a mount repairs the volume.

use super::super::FileAction;
use super::bench::{Bench, DiskEvent, FIRST, noise};
use super::checker::{Contents, check};
use crate::FatType;
use rayos_base::prng::Prng;
use rayos_block::rig::RamDisks;
use std::boxed::Box;
use std::collections::BTreeMap;
use std::format;
use std::string::String;
use std::vec;
use std::vec::Vec;

type State = BTreeMap<String, Vec<u8>>;

/// The number of trials for each power cut. Each trial picks which unflushed writes are lost.
const LOSS_PATTERNS: usize = 5;

/// The volume's contents and the disk event count after each command.
struct Recording {
    bench: Bench,
    before: Vec<u8>,
    states: Vec<State>,
    ends: Vec<usize>,
}

impl Recording {
    fn new(kind: FatType) -> Self {
        let bench = Bench::new(kind);
        Self {
            before: bench.rig.disks[0].clone(),
            bench,
            states: vec![State::new()],
            ends: vec![0],
        }
    }

    fn snapshot(&mut self) {
        let contents = check(self.bench.volume()).expect("the volume keeps the rules");
        assert_eq!((contents.lost, contents.trailing), (0, 0));
        self.states.push(contents.files);
        self.ends.push(self.bench.events.len());
    }

    fn run(&mut self, path: &str, action: FileAction) {
        self.bench
            .run(path, action)
            .expect("nothing stands in the way");
        self.snapshot();
    }

    fn put(&mut self, path: &str, text: &str) {
        let text = text.into();
        self.run(path, FileAction::Put { text });
    }

    fn append(&mut self, path: &str, text: &str) {
        let text = text.into();
        self.run(path, FileAction::Append { text });
    }

    fn receive(&mut self, path: &str, bytes: usize) {
        self.bench.receive(path, &noise(bytes)).expect("it fits");
        self.snapshot();
    }

    fn transfer(&mut self, from: &str, to: &str, action: fn(Box<str>) -> FileAction) {
        self.run(from, action(to.into()));
    }

    /// Copies and moves entries within a sector, between sectors and over an existing file. Also moves directories.
    fn transfers(&mut self) {
        let copy = |to| FileAction::Copy { to };
        let rename = |to| FileAction::Move { to };
        self.receive("big", 70_000);
        self.transfer("big", "sub/a copy of the big one", copy);
        self.transfer("sub/a copy of the big one", "sub/renamed", rename);
        self.transfer("sub/renamed", "/", rename);
        self.transfer("renamed", "big", rename);
        self.run("below", FileAction::MakeDirectory);
        self.put("below/inner", "inner");
        self.transfer("below", "sub/below it", rename);
        self.transfer(
            "sub/below it",
            "sub/the same directory with a much longer name",
            rename,
        );
        // Fill the directory until it grows into previously used clusters.
        self.run("tight", FileAction::MakeDirectory);
        for count in 0..6 {
            let name = format!("{count} with a name that takes up several slots");
            self.put(&name, "moved");
            self.transfer(&name, "tight", rename);
        }
        self.transfer("SHORT.TXT", "sub", copy);
        self.transfer("SHORT.TXT", "sub/", rename);
        self.run("big", FileAction::Remove);
    }

    /// Runs every kind of change, including all that span several sectors.
    fn run_workload(&mut self) {
        self.put("SHORT.TXT", "one");
        self.put("a name that takes several slots of a directory.txt", "two");
        self.receive("large", 40_000);
        self.put("SHORT.TXT", &"three ".repeat(150));
        for count in 0..6 {
            self.append("SHORT.TXT", &format!("appended {count} ").repeat(20));
        }
        self.run("sub", FileAction::MakeDirectory);
        for count in 0..24 {
            self.put(&format!("sub/the file with the number {count}"), "x");
        }
        self.receive("large", 9_000);
        for count in (0..24).step_by(3) {
            self.run(
                &format!("sub/the file with the number {count}"),
                FileAction::Remove,
            );
        }
        self.append("sub/new by appending", "y");
        self.run("large", FileAction::Remove);
        self.transfers();
    }

    /// Returns the states that the volume may be in after the first `events` disk events.
    fn allowed(&self, events: usize) -> &[State] {
        let answered = self.ends.iter().rposition(|end| *end <= events);
        let answered = answered.expect("the first end is 0");
        &self.states[answered..(answered + 2).min(self.states.len())]
    }
}

/// Simulates the states in which a power cut may leave the disk.
struct PowerCut {
    /// The durable contents.
    disk: Vec<u8>,
    /// The sectors written since the last flush.
    pending: Vec<(usize, Vec<u8>)>,
}

impl PowerCut {
    fn apply(&mut self, event: &DiskEvent) {
        match event {
            DiskEvent::Write(sector, bytes) => {
                for (index, sector_bytes) in bytes.chunks(512).enumerate() {
                    let at = (*sector as usize + index) * 512;
                    self.pending.push((at, sector_bytes.into()));
                }
            }
            DiskEvent::Flush => {
                for (at, bytes) in self.pending.drain(..) {
                    self.disk[at..at + 512].copy_from_slice(&bytes);
                }
            }
        }
    }

    /// Temporarily applies the pending writes that `survives` selects, and calls `inspect`.
    fn with<T>(
        &mut self,
        mut survives: impl FnMut() -> bool,
        inspect: impl FnOnce(&[u8]) -> T,
    ) -> T {
        let mut undo = vec![];
        for (at, bytes) in &self.pending {
            if survives() {
                undo.push((*at, self.disk[*at..*at + 512].to_vec()));
                self.disk[*at..*at + 512].copy_from_slice(bytes);
            }
        }
        let seen = inspect(&self.disk);
        for (at, bytes) in undo.into_iter().rev() {
            self.disk[at..at + 512].copy_from_slice(&bytes);
        }
        seen
    }
}

/// Checks the disk after a power cut, and returns its contents as another system would see them. Returns `None` if a
/// file has two names.
fn check_cut(disk: &[u8], recording: &Recording, events: usize) -> Option<Contents> {
    let end = (FIRST + recording.bench.region.sectors) as usize * 512;
    let contents = match check(&disk[FIRST as usize * 512..end]) {
        Err(error) if error.contains("used twice") => return None,
        contents => contents.unwrap_or_else(|error| panic!("cut at {events}: {error}")),
    };
    expect_allowed(&contents, recording, events);
    Some(contents)
}

fn expect_allowed(contents: &Contents, recording: &Recording, events: usize) {
    let allowed = recording.allowed(events);
    let is_allowed = allowed.contains(&contents.files);
    let names = |state: &State| state.keys().cloned().collect::<Vec<_>>();
    assert!(
        is_allowed,
        "cut at {events}: {:?} instead of {:?}",
        names(&contents.files),
        allowed.iter().map(names).collect::<Vec<_>>()
    );
}

/// Mounts the disk after a cut; checks that lost clusters are freed and the volume is usable.
fn check_recovery(disk: &[u8], recording: &Recording, events: usize) {
    let mut rig = RamDisks::new(&[1]);
    rig.disks = vec![disk.to_vec()];
    let mut bench = Bench::on(rig, recording.bench.region.sectors);
    bench.run_until_idle();
    let contents = check(bench.volume());
    let contents = contents.unwrap_or_else(|error| panic!("after a cut at {events}: {error}"));
    expect_allowed(&contents, recording, events);
    assert_eq!((contents.lost, contents.trailing), (0, 0), "{events}");
    assert!(contents.tables_match, "{events}");
    bench.run("", FileAction::List).expect("it can be read");
    bench
        .put("after the cut.txt", "well")
        .expect("it can be written");
    let contents = check(bench.volume()).expect("the volume keeps the rules");
    assert_eq!(contents.files["after the cut.txt"], b"well");
}

fn cut_everywhere(kind: FatType) {
    let mut recording = Recording::new(kind);
    recording.run_workload();

    let mut prng = Prng::new(7);
    let mut cut = PowerCut {
        disk: recording.before.clone(),
        pending: vec![],
    };
    let mut lost = 0;
    let mut trailing = 0;
    let mut twice = 0;

    let events = recording.bench.events.clone();
    for count in 0..=events.len() {
        for pattern in 0..LOSS_PATTERNS {
            let survives = |prng: &mut Prng| match pattern {
                0 => true,
                1 => false,
                _ => prng.one_in(2),
            };
            let is_tried = prng.one_in(10);
            let contents = cut.with(
                || survives(&mut prng),
                |disk| {
                    let contents = check_cut(disk, &recording, count);
                    if is_tried || contents.is_none() {
                        check_recovery(disk, &recording, count);
                    }
                    contents
                },
            );

            let Some(contents) = contents else {
                twice += 1;
                continue;
            };
            lost = lost.max(contents.lost);
            trailing = trailing.max(contents.trailing);
        }

        if let Some(event) = events.get(count) {
            cut.apply(event);
        }
    }

    // Make sure that each kind of damage occurred.
    assert!(
        lost > 10 && trailing > 0 && twice > 0,
        "{lost} lost, {trailing} trailing, {twice} with two names"
    );
}

#[test]
fn a_power_cut_at_any_write_leaves_fat12_whole() {
    cut_everywhere(FatType::Fat12);
}

#[test]
fn a_power_cut_at_any_write_leaves_fat16_whole() {
    cut_everywhere(FatType::Fat16);
}

#[test]
fn a_power_cut_at_any_write_leaves_fat32_whole() {
    cut_everywhere(FatType::Fat32);
}
