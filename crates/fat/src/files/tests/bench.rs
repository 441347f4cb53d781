//! Test fixture: a new volume, and commands that run to completion.

use super::super::{FileAction, FileOwner, FileRequest, Files};
use super::checker::check;
use crate::{FatFormat, FatType};
use rayos_base::disk::DiskOperation;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::prng::Prng;
use rayos_base::report::{Report, Value};
use rayos_base::time::Instant;
use rayos_block::SubmitIo;
use rayos_block::region::DiskRegion;
use rayos_block::rig::RamDisks;
use std::string::String;
use std::vec;
use std::vec::Vec;

/// The first sector of the partition. It is not zero, so that tests catch wrong offsets.
pub(crate) const FIRST: u64 = 7;
/// The number of steps after which a test counts as hung.
const STEPS_MAX: usize = 200_000;

/// A request that the disk has executed.
#[derive(Clone, Debug)]
pub(crate) enum DiskEvent {
    /// The first sector and the data.
    Write(u64, Vec<u8>),
    Flush,
}

pub(crate) struct Bench {
    pub events: Vec<DiskEvent>,
    pub files: Files,
    pub rig: RamDisks,
    pub region: DiskRegion,
}

/// Returns the format parameters for a small volume of the given type.
pub(crate) fn format(kind: FatType) -> FatFormat {
    let (sectors, per_cluster) = match kind {
        FatType::Fat12 => (2000, 2),
        FatType::Fat16 => (6000, 1),
        FatType::Fat32 => (3000, 1),
    };
    FatFormat::with_type(kind, per_cluster, sectors, 1, FIRST, 0x1234_5678)
}

impl Bench {
    pub(crate) fn new(kind: FatType) -> Self {
        let format = format(kind);
        let sectors = format.sector_count();
        let mut rig = RamDisks::new(&[FIRST + sectors + 3]);
        for sector in 0..format.metadata_sector_count() {
            let mut bytes = [0; 512];
            format.fill_sector(sector, &mut bytes);
            let at = (FIRST + sector) as usize * 512;
            rig.disks[0][at..at + 512].copy_from_slice(&bytes);
        }
        Self::on(rig, sectors)
    }

    /// Mounts an existing volume.
    pub(crate) fn on(mut rig: RamDisks, sectors: u64) -> Self {
        let region = DiskRegion {
            disk: 0,
            first: FIRST,
            sectors,
        };
        let mut files = Files::default();
        files.mount(region, &mut rig);
        Self {
            events: Vec::new(),
            files,
            rig,
            region,
        }
    }

    pub(crate) fn remount(&mut self) {
        self.files.mount(self.region, &mut self.rig);
    }

    pub(crate) fn volume(&self) -> &[u8] {
        let end = FIRST + self.region.sectors;
        &self.rig.disks[0][FIRST as usize * 512..end as usize * 512]
    }

    /// Steps the file system and completes one disk request.
    pub(crate) fn step(&mut self) {
        self.files.step(Instant::ZERO, &mut self.rig);
        self.record();
        if let Some(done) = self.rig.complete_next() {
            self.files.on_done(Instant::ZERO, done);
        }
    }

    fn record(&mut self) {
        let Some(request) = self.rig.waiting.front() else {
            return;
        };
        match (request.operation, &request.data) {
            (DiskOperation::Write, Some(data)) => {
                let bytes = &data.bytes()[..request.sectors as usize * 512];
                self.events
                    .push(DiskEvent::Write(request.sector, bytes.into()));
            }
            (DiskOperation::Flush, _) => self.events.push(DiskEvent::Flush),
            _ => {}
        }
    }

    pub(crate) fn start(&mut self, path: &str, action: FileAction) -> FileId {
        let request = FileRequest::new(path, action).unwrap();
        self.files.start(FileOwner::KERNEL, request, None).unwrap()
    }

    pub(crate) fn cat(&mut self, path: &str) -> String {
        self.run(path, FileAction::Show).unwrap()
    }

    pub(crate) fn ls(&mut self, path: &str) -> String {
        self.run(path, FileAction::List).unwrap()
    }

    pub(crate) fn mkdir(&mut self, path: &str) {
        self.run(path, FileAction::MakeDirectory).unwrap();
    }

    /// Overwrites two bytes in both tables of a FAT12 or FAT16 volume.
    pub(crate) fn patch_tables(&mut self, offset: usize, value: u16) {
        for sector in [1, 1 + usize::from(self.volume()[22])] {
            let at = (FIRST as usize + sector) * 512 + offset;
            self.rig.disks[0][at..at + 2].copy_from_slice(&value.to_le_bytes());
        }
    }

    /// Runs a command to completion and returns its output.
    pub(crate) fn run(&mut self, path: &str, action: FileAction) -> Result<String, String> {
        let request = FileRequest::new(path, action).map_err(|error| error.to_string())?;
        let id = self.files.start(FileOwner::KERNEL, request, None)?;
        self.wait_for(id)
    }

    pub(crate) fn wait_for(&mut self, id: FileId) -> Result<String, String> {
        let mut report = Report::new();
        for _ in 0..STEPS_MAX {
            self.step();
            if self.files.poll_output(id, &mut report) {
                return match report.error() {
                    Some(error) => Err(error.into()),
                    None => Ok(text(&report)),
                };
            }
            let deadline = self.files.next_deadline(Instant::ZERO);
            let is_alive = deadline.is_some() || !self.rig.waiting.is_empty();
            assert!(is_alive, "it waits for nothing");
        }
        panic!("no answer after {STEPS_MAX} steps");
    }

    /// Steps until no work is left.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..STEPS_MAX {
            self.step();
            let is_still = self.files.next_deadline(Instant::ZERO).is_none();
            if is_still && self.rig.waiting.is_empty() {
                return;
            }
        }
        panic!("it does not come to rest");
    }

    pub(crate) fn put(&mut self, path: &str, text: &str) -> Result<String, String> {
        let text = text.into();
        self.run(path, FileAction::Put { text })
    }

    pub(crate) fn append(&mut self, path: &str, text: &str) -> Result<String, String> {
        let text = text.into();
        self.run(path, FileAction::Append { text })
    }

    /// Writes a file as `net fetch` does.
    pub(crate) fn receive(&mut self, path: &str, contents: &[u8]) -> Result<u64, String> {
        let id = self.start(path, FileAction::Receive);
        self.finish_write(id, contents)
    }

    /// Streams the rest of a file, and waits for the outcome.
    pub(crate) fn finish_write(&mut self, id: FileId, mut left: &[u8]) -> Result<u64, String> {
        for _ in 0..STEPS_MAX {
            let taken = self.files.write(id, left);
            left = &left[taken..];
            if left.is_empty() {
                self.files.end(id);
            }
            self.step();
            if let Some(outcome) = self.files.outcome(id) {
                self.run_until_idle();
                return outcome.map_err(|error| error.as_str().into());
            }
        }
        panic!("the file never ended");
    }

    /// Returns the number of free clusters that `df` reports.
    pub(crate) fn free(&mut self) -> u64 {
        self.run("", FileAction::CountFree)
            .expect("the volume is well");
        u64::from(self.files.stats().unwrap().free.expect("they were counted"))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.files.operations.iter().all(Option::is_none) && self.rig.space(0) > 0
    }
}

pub(crate) fn text(report: &Report) -> String {
    let mut lines = Vec::new();
    for block in report.blocks() {
        for row in 0..block.row_count() {
            let cells = (0..block.columns().len()).map(|column| match block.value(row, column) {
                Value::Text(text) => text.into(),
                Value::Count(count) => std::format!("{count}"),
                _ => String::from("-"),
            });
            lines.push(cells.collect::<Vec<_>>().join(" "));
        }
    }
    lines.join("\n")
}

/// Asserts that the volume is consistent and holds exactly `files`.
pub(crate) fn expect(bench: &Bench, files: &[(&str, &[u8])]) {
    let contents = check(bench.volume()).expect("the volume keeps the rules");
    let found: Vec<_> = contents
        .files
        .iter()
        .map(|(path, bytes)| (&**path, &**bytes))
        .collect();
    assert_eq!(found, files);
    assert_eq!((contents.lost, contents.trailing), (0, 0));
    assert!(contents.tables_match);
}

pub(crate) fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    Prng::new(bytes as u64).fill(&mut noise);
    noise
}
