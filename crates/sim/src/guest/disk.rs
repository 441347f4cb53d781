//! The guest's disks (virtio 1.2, 5.2), and the cached files on them.
//!
//! There is no file system. File `n` has the blocks from `n * FILE_BLOCKS` on, and ends at its first record of zeros.
//! Nothing is written back before a sync, so a guest that dies loses all that it may lose.

use super::Record;
use super::vcpu::{Cpu, Instruction};
use super::virtio::{Device, Queue};
use rayos_volumes::{BLOCK_BYTES, BLOCK_SECTORS};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const FILE_BLOCKS: usize = 256;
const RECORD_BYTES: usize = 128;
const RECORDS_PER_BLOCK: usize = BLOCK_BYTES / RECORD_BYTES;

const FEATURE_FLUSH: u32 = 1 << 9;
const TYPE_IN: u32 = 0;
const TYPE_OUT: u32 = 1;
const TYPE_FLUSH: u32 = 4;
const STATUS_OK: u8 = 0;

/// A file in the page cache. Its counts are in records.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct File {
    pub records: Vec<Record>,
    pub is_loaded: bool,
    /// What a sync has asked for.
    pub wanted: usize,
    pub durable: usize,
    written: usize,
}

impl File {
    /// Starts to make the first `count` records durable. Returns whether they are.
    pub fn sync_up_to(&mut self, count: usize) -> bool {
        self.wanted = self.wanted.max(count);
        self.durable >= count
    }

    pub fn sync(&mut self) -> bool {
        self.sync_up_to(self.records.len())
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Request {
    Read { file: u8 },
    Write { file: u8, end: usize },
    Flush,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Disk {
    queue: Queue,
    in_flight: Option<Request>,
    pub is_volume: bool,
    pub files: BTreeMap<u8, File>,
}

impl Disk {
    pub fn plug(cpu: &mut Cpu, slot: usize) -> Self {
        let [queue] = Device::in_slot(slot).start(cpu, FEATURE_FLUSH, [0]);
        Self {
            queue,
            in_flight: None,
            is_volume: false,
            files: BTreeMap::new(),
        }
    }

    pub fn unplug(self, cpu: &mut Cpu) {
        self.queue.device.reset(cpu);
    }

    /// Starts to read the file if it is not in the cache.
    pub fn file(&mut self, number: u8) -> &mut File {
        self.files.entry(number).or_default()
    }

    /// Starts to write back all files, and returns the number of records that each has.
    pub fn begin_sync(&mut self) -> Vec<(u8, usize)> {
        let mut counts = Vec::new();
        for (number, file) in self.files.iter_mut().filter(|it| it.1.is_loaded) {
            file.sync();
            counts.push((*number, file.records.len()));
        }
        counts
    }

    pub fn is_synced(&self, counts: &[(u8, usize)]) -> bool {
        let mut counts = counts.iter();
        counts.all(|(number, count)| self.files[number].durable >= *count)
    }

    /// Starts to write back all files. Returns whether the disk has nothing more to do.
    pub fn flush(&mut self) -> bool {
        let counts = self.begin_sync();
        self.is_synced(&counts) && self.in_flight.is_none()
    }

    pub fn receive(&mut self, cpu: &mut Cpu) {
        let Some(mut input) = self.queue.take(cpu) else {
            return;
        };
        // The init mounts with `errors=panic`.
        if input.pop() != Some(STATUS_OK) {
            return cpu.execute(Instruction::Panic);
        }

        match self.in_flight.take() {
            Some(Request::Read { file }) => on_block_read(self.file(file), &input),
            Some(Request::Write { file, end }) => self.file(file).written = end,
            Some(Request::Flush) | None => {
                for file in self.files.values_mut() {
                    file.durable = file.written;
                }
            }
        }
    }

    /// Submits one request at a time, so a flush covers all earlier writes.
    pub fn transmit(&mut self, cpu: &mut Cpu) {
        if self.in_flight.is_some() {
            return;
        }

        let mut files = self.files.iter();
        let busy = files.find(|(_, it)| !it.is_loaded || it.written < it.wanted);
        let request = match busy {
            Some((&number, file)) if !file.is_loaded => {
                let header = header(TYPE_IN, number, file.records.len());
                self.queue.add(cpu, header, BLOCK_BYTES + 1);
                Request::Read { file: number }
            }
            Some((&number, file)) => {
                let start = file.written - file.written % RECORDS_PER_BLOCK;
                let end = file.records.len().min(start + RECORDS_PER_BLOCK);
                let mut output = header(TYPE_OUT, number, start);
                output.extend(block_of(&file.records[start..end]));
                self.queue.add(cpu, output, 1);
                Request::Write { file: number, end }
            }
            None if self.files.values().any(|it| it.durable < it.written) => {
                self.queue.add(cpu, header(TYPE_FLUSH, 0, 0), 1);
                Request::Flush
            }
            None => return,
        };
        self.in_flight = Some(request);
        self.queue.notify(cpu);
    }
}

/// The header of a request for the block that holds a file's record number `index`.
fn header(kind: u32, file: u8, index: usize) -> Vec<u8> {
    let block = usize::from(file) * FILE_BLOCKS + index / RECORDS_PER_BLOCK;
    let sector = block as u64 * BLOCK_SECTORS;
    [u64::from(kind).to_le_bytes(), sector.to_le_bytes()].concat()
}

fn block_of(records: &[Record]) -> Vec<u8> {
    let mut block = Vec::new();
    for record in records {
        block.extend(
            record
                .to_le_bytes()
                .repeat(RECORD_BYTES / size_of::<Record>()),
        );
    }
    block.resize(BLOCK_BYTES, 0);
    block
}

fn on_block_read(file: &mut File, block: &[u8]) {
    let (words, _) = block.as_chunks();
    let firsts = words.iter().step_by(RECORD_BYTES / size_of::<Record>());
    let records = firsts.map(|it| Record::from_le_bytes(*it));
    let records = Vec::from_iter(records.take_while(|it| *it != 0));
    assert!(block == block_of(&records), "a block has wrong bytes");

    file.is_loaded = records.len() < RECORDS_PER_BLOCK;
    file.records.extend(records);
    file.written = file.records.len();
    file.durable = file.records.len();
}
