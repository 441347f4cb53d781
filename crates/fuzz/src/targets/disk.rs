//! On-disk formats. The harnesses compute the checksums, as an attacker would.

use crate::{Harness, accepted, messages, padded};
use rayos_base::crc32::crc32;
use rayos_base::crc32c::crc32c;
use rayos_base::time::{Duration, Instant};
use rayos_boot::{BootState, BundleIndex, BundledFile, UpdatePackage, fat::RootFile};
use rayos_fat::{CommitStage, FatAbort, FatGeometry, FatTimestamp, Sector, Sectors};
use rayos_history::{Cursor, Direction, Testbed, TimeRange};
use rayos_kernel::boot::cloud;
use rayos_kernel::persist::log;
use rayos_monitoring::archive::{Chart, MetricQuery};
use rayos_monitoring::logs::{self, LogFrame, LogQuery, LogReader, LogWriters, ReadState};
use rayos_partition::gpt;
use rayos_volumes::page::BlockPointer;
use rayos_volumes::{BLOCK_BYTES, SpaceState, directory, page, row};
use rayos_wal::batch::BatchHeader;
use rayos_wal::superblock::Superblock;
use std::collections::BTreeMap;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("gpt", partition_table),
    ("fat", file_system),
    ("cidata", cidata),
    ("log-superblock", log_superblock),
    ("log-batch", log_batch),
    ("log-message", |it| {
        accepted(log::PersistedMessage::parse(it))
    }),
    ("workload-log", workload_log),
    ("audit-record", |it| {
        accepted(rayos_audit::stored::TrailRecord::parse(it))
    }),
    ("volume-rows", |it| {
        accepted(row::JournalRecord::parse(it, &mut |_, _| Ok(())))
    }),
    ("volume-page", volume_page),
    ("volume-space", |it| {
        SpaceState::parse(&padded::<BLOCK_BYTES>(it), 1000).map(drop)
    }),
    ("volume-directory", |it| {
        accepted(
            directory::parse_entry(
                &padded::<BLOCK_BYTES>(it),
                directory::first_bucket("key"),
                0,
            )
            .ok()?,
        )
    }),
    ("update", update),
    ("boot-volume", boot_volume),
    ("key-header", key_header),
    ("kernel-segments", |it| {
        accepted(rayos_boot::KernelSegments::parse(it))
    }),
    ("boot-settings", boot_settings),
    ("metric-row", metric_row),
    ("history", history),
];

const SECTORS: u64 = 1 << 17;

/// A sparse disk. Each message is a two-byte sector number followed by the sector's contents.
struct Disk(BTreeMap<u64, Sector>);

impl Disk {
    fn new(input: &[u8]) -> Self {
        let sectors = messages(input).filter_map(|it| it.split_first_chunk());
        Self(
            sectors
                .map(|(number, bytes)| (u16::from_be_bytes(*number).into(), padded(bytes)))
                .collect(),
        )
    }

    fn get(&self, sector: u64) -> &Sector {
        self.0.get(&sector).unwrap_or(&[0; _])
    }
}

impl Sectors for Disk {
    fn timestamp(&self) -> FatTimestamp {
        FatTimestamp { date: 0, time: 0 }
    }

    fn read(&mut self, sector: u64) -> Result<&Sector, FatAbort> {
        assert!(sector < SECTORS, "read outside of the partition");
        Ok(self.get(sector))
    }

    fn modify(&mut self, sector: u64, _: CommitStage) -> Result<&mut Sector, FatAbort> {
        panic!("reading changed sector {sector}")
    }

    fn replace(&mut self, sector: u64, stage: CommitStage) -> Result<&mut Sector, FatAbort> {
        self.modify(sector, stage)
    }
}

/// A row of metrics has the same form on a disk and in the answer of a node.
fn metric_row(input: &[u8]) -> Option<()> {
    let query = MetricQuery::new(TimeRange::ALL, 0);
    let chart = Chart::merge(&query, &[vec![input.to_vec()], vec![input.to_vec()]]);
    chart.report(0, &mut rayos_base::report::Report::new());
    chart.series.first().map(drop)
}

/// Lists directories and reads the start of each file. Returns `Some` if any file contains data.
fn file_system(input: &[u8]) -> Option<()> {
    let sectors = &mut Disk::new(input);
    let geometry = &FatGeometry::parse(sectors.get(0), SECTORS).ok()?;
    let fat = &mut rayos_fat::FatVolume { sectors, geometry };

    let overwritable = rayos_fat::overwritable_sectors(fat, "a", 128).unwrap_or_default();
    assert!(
        overwritable
            .iter()
            .all(|it| (geometry.data_first..SECTORS).contains(it))
    );

    let mut walks = vec![rayos_fat::DirectoryWalk::new(geometry.root_cluster())];
    let mut has_data = false;
    // The loop is bounded, because directories may form a cycle.
    for _ in 0..64 {
        let Some(walk) = walks.last_mut() else { break };
        let Some(item) = walk.next_entry(fat).ok()? else {
            walks.pop();
            continue;
        };

        std::hint::black_box(item.name.to_string());
        if item.is_directory {
            walks.push(rayos_fat::DirectoryWalk::new(item.first));
            continue;
        }

        let mut reading = rayos_fat::FatReader::new(item.first, item.size);
        for _ in 0..16 {
            if !reading.is_done() {
                reading.read_chunk(fat, &mut |_| has_data = true).ok()?;
            }
        }
    }

    has_data.then_some(())
}

fn cidata(input: &[u8]) -> Option<()> {
    let disk = Disk::new(input);
    let files = cloud::volume::read_files(SECTORS, &mut |sector| Some(*disk.get(sector)))?;
    accepted(files.ok()?.concat().bytes())
}

/// Parses a GPT. The input is the header, followed directly by the entries.
fn partition_table(input: &[u8]) -> Option<()> {
    let (header, entries) = input.split_at_checked(92)?;
    let mut sector = padded(header);
    sector[16..20].copy_from_slice(&crc32(header).to_le_bytes());
    // A reserved byte of the header selects the block size.
    let disk = gpt::GptGeometry::new(SECTORS, 1 << (header[20] % 4));
    let mut header = gpt::GptHeader::parse(&sector, disk, true).ok()?;
    let mut entries = entries.to_vec();
    entries.resize(header.entry_array_len(), 0);
    header.entries_crc = crc32(&entries);
    let partitions = gpt::PartitionTable::parse(&header, &entries)
        .ok()?
        .partitions;
    assert!(partitions.iter().all(|it| it.first + it.sectors <= SECTORS));
    accepted(partitions)
}

fn with_checksum(bytes: &[u8]) -> Vec<u8> {
    [bytes, &crc32c(bytes).to_le_bytes()].concat()
}

fn log_superblock(input: &[u8]) -> Option<()> {
    let (fields, epoch_ends) = input.split_at_checked(128)?;
    let sector = [with_checksum(fields), with_checksum(epoch_ends)].concat();
    accepted(Superblock::parse(&sector))
}

fn log_batch(input: &[u8]) -> Option<()> {
    let (header, records) = input.split_at_checked(72)?;
    let batch = [&with_checksum(header), records].concat();
    BatchHeader::parse(&batch)?
        .visit_records(&batch, |_, _| {})
        .ok()
}

fn key_header(input: &[u8]) -> Option<()> {
    let body = padded::<{ BLOCK_BYTES - 32 }>(input);
    let block = [&body[..], &rayos_base::digest::sha256(&[&body])].concat();
    accepted(rayos_partition::keys::KeyHeader::parse(&block))
}

fn volume_page(input: &[u8]) -> Option<()> {
    let mut bytes = padded::<BLOCK_BYTES>(input);
    let root = page::PagePosition::root(1);
    page::set_header(&mut bytes, root, 9);
    let pointer = BlockPointer {
        block: 1,
        crc: crc32c(&bytes),
        birth: 9,
    };
    page::verify_page(&bytes, root, &pointer, 1000).ok()
}

/// Parses the header and the index of an update package, and the sector that says which kernel to boot.
fn update(input: &[u8]) -> Option<()> {
    assert!(
        UpdatePackage::parse(&padded(input)).is_none_or(|it| !it.is_signed_by(&[1; 32])),
        "forged signature"
    );
    for file in BundledFile::ALL {
        let kernel_bytes = u64::from_le_bytes(padded(input));
        let entry = BundleIndex(padded(input)).find(file, kernel_bytes);
        assert!(entry.is_none_or(|it| it.range.start > kernel_bytes));
    }
    accepted(BootState::parse(&[0; 92], &padded::<512>(input)))
}

fn boot_settings(input: &[u8]) -> Option<()> {
    let parse = |sector: &[u8]| rayos_boot::SettingsState::parse(&[0; 92], &[], sector);
    let header = &parse(&[])?.to_bytes()[..64];
    let state = parse(&padded::<512>(&[header, input].concat()))?;
    assert_ne!(state.spare_slot(input)?.sector, state.good.sector);
    Some(())
}

/// Reads the settings as the BIOS loader does.
fn boot_volume(input: &[u8]) -> Option<()> {
    let disk = Disk::new(input);
    let read = &mut |offset: u64, buffer: &mut [u8]| {
        for (sector, chunk) in (offset / 512..).zip(buffer.chunks_mut(512)) {
            chunk.copy_from_slice(&disk.get(sector)[..chunk.len()]);
        }
        Ok(())
    };
    let file = RootFile::open(read, rayos_boot::CONFIG_FILE).ok()?;
    let mut config = vec![0; file.bytes.min(1 << 16)];
    file.read(read, &mut config).ok()?;
    accepted(rayos_boot::setting(&config, "boot"))
}

/// Searches a chunk backwards, and then forwards.
fn workload_log(input: &[u8]) -> Option<()> {
    let mut disk = Testbed::new(64 << 20);
    let stream = logs::stream_name("", "web", false);
    disk.store
        .append(&stream, 0, u64::MAX, input, Duration::ZERO)
        .ok()?;
    let query = LogQuery {
        text: "a".into(),
        tail: Some(2),
        ..LogQuery::default()
    };
    let end = LogWriters::default().snapshot(Instant::ZERO, 0, &query.source);
    let mut reader = LogReader::new(query, None, end, &disk.store);
    let mut has_lines = false;
    let mut on_frame = |frame: LogFrame| has_lines |= matches!(frame, LogFrame::Lines(_));
    while reader.poll(&mut disk.store, &mut on_frame) != ReadState::Done {
        disk.advance(Duration::ZERO);
    }
    has_lines.then_some(())
}

/// Each message is a two-byte block number followed by the block's contents.
fn history(input: &[u8]) -> Option<()> {
    let mut testbed = Testbed::new(64 << 20);
    for message in messages(input).take(16) {
        let (number, bytes) = message.split_first_chunk()?;
        testbed.forge_block(u16::from_be_bytes(*number).into(), bytes);
    }
    testbed.cut_power();
    let mut has_chunk = false;
    for stream in testbed.store.list("") {
        let mut cursor = Cursor::new(&stream.name, TimeRange::ALL, Direction::Forward);
        while testbed.next_chunk(&mut cursor).is_some() {
            has_chunk = true;
        }
        testbed
            .store
            .append(&stream.name, 0, 0, b"more", Duration::ZERO)
            .ok()?;
    }
    testbed.advance(Duration::from_secs(3600));
    has_chunk.then_some(())
}
