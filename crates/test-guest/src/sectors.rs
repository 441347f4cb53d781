//! Compares the disk with a model, with requests that share physical blocks.

use crate::arch::{Direct, exchange, transport};
use crate::devices::{DISK, Registers};
use alloc::vec;
use alloc::vec::Vec;
use virtio_drivers::device::blk::SECTOR_SIZE;
use virtio_drivers::device::common::Feature;
use virtio_drivers::queue::VirtQueue;
use virtio_drivers::transport::Transport;
use virtio_drivers::{Error, Result};

const READ: u64 = 0;
const WRITE: u64 = 1;
const FLUSH: u64 = 4;
const GET_ID: u64 = 8;
const DISCARD: u64 = 11;
/// `VERSION_1`, `FLUSH` and `DISCARD`.
const FEATURES: u64 = 1 << 32 | 1 << 9 | 1 << 13;
/// The model covers these sectors. The first is the last one of its block.
const FIRST: usize = 2047;
const COUNT: usize = 600;

/// What the device reads, and what it writes.
type Buffers = (Vec<u8>, Vec<u8>);

struct BatchDriver(Registers, VirtQueue<Direct, 64>);

fn request(kind: u64, sector: usize, data: &[u8], answer_bytes: usize) -> Buffers {
    let header = [kind, sector as u64].map(u64::to_le_bytes);
    (
        [header.as_flattened(), data].concat(),
        vec![0xff; answer_bytes + 1],
    )
}

impl BatchDriver {
    /// Submits all requests at once. Returns the answer to the last.
    fn run(&mut self, mut batch: Vec<Buffers>) -> Result<Vec<u8>> {
        exchange(&mut self.0, &mut self.1, &mut batch)?;
        let is_ok = batch.iter_mut().all(|it| it.1.pop() == Some(0));
        Ok(batch.pop().filter(|_| is_ok).ok_or(Error::IoError)?.1)
    }
}

/// Returns the number of rounds after which the disk was right.
pub fn check(rounds: usize) -> Result<usize> {
    let mut registers = transport(DISK).ok_or(Error::Unsupported)?;
    registers.begin_init(Feature::VERSION_1);
    registers.write_driver_features(FEATURES);
    let queue = VirtQueue::new(&mut registers, 0, false, false, false)?;
    registers.finish_init();
    let mut disk = BatchDriver(registers, queue);

    assert_eq!(disk.run(vec![request(GET_ID, 0, &[], 20)])?[..2], *b"0\0");

    let read_all = || vec![request(READ, FIRST, &[], COUNT * SECTOR_SIZE)];
    let mut model = disk.run(read_all())?;
    let mut right = 0;
    for round in 0..rounds {
        let mut batch = Vec::new();
        let mut sector = round % 8;
        for (index, count) in [1, 1, 2, 300, 1, 8, 3, 1, 16, 7, 1, 1]
            .into_iter()
            .enumerate()
        {
            let data = &mut model[sector * SECTOR_SIZE..][..count * SECTOR_SIZE];
            for (at, bytes) in (sector..).zip(data.chunks_mut(SECTOR_SIZE)) {
                bytes.fill(((at + round) % 251 + 1) as u8);
            }
            batch.push(request(WRITE, FIRST + sector, data, 0));
            sector += count + index % 2;
        }
        disk.run(batch)?;

        // Of these 20 sectors, only the whole block in the middle goes.
        let segment = [FIRST + 83, 20].map(usize::to_le_bytes);
        let discard = request(DISCARD, 0, segment.as_flattened(), 0);
        disk.run(vec![discard, request(FLUSH, 0, &[], 0)])?;
        model[89 * SECTOR_SIZE..97 * SECTOR_SIZE].fill(0);

        right += usize::from(disk.run(read_all())? == model);
    }
    Ok(right)
}
