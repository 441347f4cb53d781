//! `rayos-recover` on a node's disk that the input has changed.
//!
//! The disk has a distributed and a local volume, each with a snapshot. Records are added through the log's own writer,
//! so that they have valid checksums.

use crate::{Harness, messages};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::{Duration, Instant};
use rayos_block::SubmitIo;
use rayos_block::rig::RamDisks;
use rayos_diststore::CATALOG_TABLE;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
use rayos_partition::{DiskLayout, log_setup};
use rayos_raft::proposal::ProposalId;
use rayos_raft::{EntryPayload, Member, RaftEntry, RaftRecord};
use rayos_recover::{Buffers, NodeDisk, Output};
use rayos_redis::entry::{EntryBuilder, EntryStamp, write_stamp};
use rayos_redis::state::system::{SystemRequest, TableUpdate};
use rayos_sim::{DiskSettings, Settings, World};
use rayos_wal::{Log, LogArea};
use std::io;
use std::sync::LazyLock;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("sectors", sectors),
    ("volumes-log", |it| {
        read(with_records(&LogArea::VOLUMES, messages(it))?)
    }),
    ("store-log", |it| {
        read(with_records(&LogArea::STORE, messages(it))?)
    }),
    ("catalog", catalog),
];

const DISK_MEBIBYTES: u64 = 24;

struct Original {
    disk: Vec<u8>,
    /// The offsets of the sectors that are not blank.
    written: Vec<usize>,
    catalog: Vec<(String, Vec<u8>)>,
}

static ORIGINAL: LazyLock<Original> = LazyLock::new(|| {
    let settings = Settings {
        disks: vec![DiskSettings::ssd(DISK_MEBIBYTES)],
        ..Settings::default()
    };
    let mut world = World::with_formatted_disks(vec![settings], Duration::from_secs(2));
    for line in [
        "diststore start --replicas 1",
        "storage create shared --type distributed --size 1G",
        "storage create own --size 1G",
        "storage write shared 0 first",
        "storage write own 0 first",
        "storage snapshot shared monday",
        "storage snapshot own tuesday",
        "storage write shared 500M second",
        "storage write own 500M second",
    ] {
        world.exec_ok(0, line);
    }

    let database = world.kernel(0).cx().get::<Database>();
    let table = database.table(CATALOG_TABLE).and_then(|(_, table)| table);
    let fields = table.into_iter().flat_map(|it| it.iter());
    let catalog =
        fields.map(|(name, value)| (String::from_utf8_lossy(name).into(), value.to_vec()));
    let catalog = catalog.collect();

    let disk = world.machine(0).disks[0].durable_contents().to_vec();
    let is_written = |offset: &usize| disk[*offset..][..SECTOR_BYTES] != [0; SECTOR_BYTES];
    let offsets = (0..disk.len()).step_by(SECTOR_BYTES);
    Original {
        written: offsets.filter(is_written).collect(),
        disk,
        catalog,
    }
});

/// Returns `Some` if the distributed volume is found by its name, and all volumes are intact.
fn read(disk: Vec<u8>) -> Option<()> {
    let quiet = &mut Output(&mut io::sink());
    let mut disk = NodeDisk::open(Box::new(disk), "", true, quiet).ok()?;
    disk.list(quiet).ok()?;

    let mut answer = Vec::new();
    disk.verify(&mut Output(&mut answer)).ok()?;
    let is_found = String::from_utf8_lossy(&answer).contains("verified shared");
    is_found.then_some(())
}

/// A message is the two-byte number of a part, a two-byte offset in it, and the bytes to put there.
struct Patch<'a> {
    part: usize,
    offset: usize,
    bytes: &'a [u8],
}

fn patches(input: &[u8], part_count: usize) -> impl Iterator<Item = Patch<'_>> {
    messages(input).filter_map(move |message| {
        let (part, rest) = message.split_first_chunk()?;
        let (offset, bytes) = rest.split_first_chunk()?;
        Some(Patch {
            part: usize::from(u16::from_be_bytes(*part)).checked_rem(part_count)?,
            offset: u16::from_be_bytes(*offset).into(),
            bytes,
        })
    })
}

/// The parts are the sectors that are not blank.
fn sectors(input: &[u8]) -> Option<()> {
    let mut disk = ORIGINAL.disk.clone();
    for patch in patches(input, ORIGINAL.written.len()) {
        let start = ORIGINAL.written[patch.part] + patch.offset % SECTOR_BYTES;
        let bytes = disk.get_mut(start..start + patch.bytes.len())?;
        bytes.copy_from_slice(patch.bytes);
    }
    read(disk)
}

/// The parts are the records of the catalog, in which a patch replaces one byte. An entry with all records replaces the
/// store's log.
fn catalog(input: &[u8]) -> Option<()> {
    let mut fields = ORIGINAL.catalog.clone();
    for patch in patches(input, fields.len()) {
        let (_, value) = &mut fields[patch.part];
        let start = patch.offset.checked_rem(value.len())?;
        value.splice(start..=start, patch.bytes.iter().copied());
    }

    let mut update = TableUpdate::new(CATALOG_TABLE);
    for (name, value) in fields {
        update = update.put(&name, value);
    }
    let request = SystemRequest::TableUpdate { update, reserve: 0 };
    let mut entry = EntryBuilder::system(&request).as_bytes().to_vec();
    let stamp = EntryStamp {
        now_ms: 1,
        seed: 1,
        quota: 1 << 20,
    };
    write_stamp(&mut entry, stamp).ok()?;

    let proposal = ProposalId {
        origin: Member::default(),
        number: 1,
        low_water: 1,
    };
    let mut data = Vec::new();
    proposal.emit(&mut data);
    data.extend(entry);
    let payload = EntryPayload::Data(data.into());
    let entries = vec![RaftEntry { term: 1, payload }];
    let mut record = Vec::new();
    RaftRecord::Entries { first: 1, entries }.emit(&mut record);
    read(with_records(&LogArea::STORE, [&record[..]].into_iter())?)
}

fn with_records<'a>(area: &LogArea, records: impl Iterator<Item = &'a [u8]>) -> Option<Vec<u8>> {
    let mut io = RamDisks {
        disks: vec![ORIGINAL.disk.clone()],
        ..RamDisks::default()
    };
    let layout = DiskLayout::plan(0, io.facts(0)?.sectors).ok()?;
    let mut log = Log::open(&log_setup(&layout, area), &mut Buffers).ok()?;
    let mut settle = |log: &mut Log| {
        while log.is_recovering() || log.is_open() && !log.is_flushed() || !log.is_idle() {
            log.step(Instant::ZERO, &mut io, &mut |_, _| {});
            while let Some(done) = io.complete_next() {
                log.on_done(Instant::ZERO, done);
            }
        }
    };

    settle(&mut log);
    for record in records.take(16) {
        // A record that does not fit is left out.
        let _ = log.append(record);
        settle(&mut log);
    }
    log.close(&mut Buffers::release);
    io.disks.pop()
}
