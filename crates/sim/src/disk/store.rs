//! Contents of a simulated disk, including its volatile write cache.

use rayos_base::disk::{DiskOperation, DiskRequest, SECTOR_BYTES};
use rayos_base::prng::Prng;
use std::ops::Range;

#[derive(Clone)]
pub struct Store {
    /// The contents that reads return.
    visible: Vec<u8>,
    /// The contents that survive a power cut.
    durable: Vec<u8>,
    /// Offset and data of each unflushed write, in order.
    cached: Vec<(usize, Vec<u8>)>,
}

impl Store {
    pub fn new(sectors: u64) -> Self {
        let bytes = sectors as usize * SECTOR_BYTES;
        Self {
            visible: vec![0; bytes],
            durable: vec![0; bytes],
            cached: Vec::new(),
        }
    }

    pub fn visible_mut(&mut self) -> &mut [u8] {
        &mut self.visible
    }

    pub fn durable(&self) -> &[u8] {
        &self.durable
    }

    pub fn change(&mut self, sector: u64, change: impl Fn(&mut [u8])) {
        let range = sectors(sector, 1);
        change(&mut self.visible[range.clone()]);
        change(&mut self.durable[range]);
    }

    pub fn read(&self, request: &mut DiskRequest) {
        let range = sectors(request.sector, request.sectors);
        let mut rest = &self.visible[range.clone()];
        request.data.visit_mut(range.len(), &mut |bytes| {
            let (front, tail) = rest.split_at(bytes.len());
            bytes.copy_from_slice(front);
            rest = tail;
        });
    }

    /// Writes, zeroes and discards.
    pub fn write(&mut self, request: &DiskRequest) {
        let range = sectors(request.sector, request.sectors);
        let mut written = Vec::with_capacity(range.len());
        request.data.visit(range.len(), &mut |buffer, bytes| {
            written.extend_from_slice(&buffer.bytes()[..bytes]);
        });
        if request.operation != DiskOperation::Write {
            written.clear();
        }
        written.resize(range.len(), 0);
        self.visible[range.clone()].copy_from_slice(&written);
        self.cached.push((range.start, written));
    }

    /// Flips a bit in the last write.
    pub fn flip(&mut self, request: &DiskRequest, bit: u64) {
        let at = (bit / 8) as usize;
        let offset = sectors(request.sector, request.sectors).start + at;
        self.visible[offset] ^= 1 << (bit % 8);
        if let Some((_, bytes)) = self.cached.last_mut() {
            bytes[at] ^= 1 << (bit % 8);
        }
    }

    pub fn flush(&mut self) {
        for (start, bytes) in self.cached.drain(..) {
            self.durable[start..start + bytes.len()].copy_from_slice(&bytes);
        }
    }

    /// Each unflushed write is kept, lost or torn; surviving writes are applied in random order.
    pub fn cut_power(&mut self, prng: &mut Prng, tears_writes: bool) {
        let mut cached = std::mem::take(&mut self.cached);
        let touched: Vec<_> = cached
            .iter()
            .map(|(start, bytes)| *start..*start + bytes.len())
            .collect();
        while !cached.is_empty() {
            let any = prng.below(cached.len() as u64) as usize;
            let (start, bytes) = cached.swap_remove(any);
            let outcome = prng.below(if tears_writes { 3 } else { 2 });
            for (index, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                let survives = match outcome {
                    0 => false,
                    1 => true,
                    _ => prng.one_in(2),
                };
                if survives {
                    let at = start + index * SECTOR_BYTES;
                    self.durable[at..at + sector.len()].copy_from_slice(sector);
                }
            }
        }
        for range in touched {
            self.visible[range.clone()].copy_from_slice(&self.durable[range]);
        }
    }
}

fn sectors(first: u64, count: u64) -> Range<usize> {
    first as usize * SECTOR_BYTES..(first + count) as usize * SECTOR_BYTES
}
