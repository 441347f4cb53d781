//! Where the latest epochs ended.
//!
//! If the first batch of an epoch is not written to one copy, that copy keeps the truncated batch, which has the same
//! number, position and link. Recording where each epoch ended lets a reader reject that batch.

use crate::bytes::SliceWriter;
use rayos_base::codec::WireReader;
use rayos_base::crc32c::crc32c;

const EPOCHS: usize = 16;
const CHECKED_BYTES: usize = EPOCHS * size_of::<u64>();

/// The number of the first stale batch of each past epoch, the newest epoch first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct EpochEnds([u64; EPOCHS]);

impl EpochEnds {
    /// No recorded ends, so no batch is considered stale.
    pub(crate) const UNKNOWN: Self = Self([u64::MAX; EPOCHS]);

    /// Returns the end of the epoch `age` epochs before the current one. `age` must be at least 1.
    ///
    /// For epochs older than the recorded ones, returns the oldest recorded end, which is an upper bound.
    pub(crate) fn get(&self, age: u64) -> u64 {
        self.0[age.min(EPOCHS as u64) as usize - 1]
    }

    /// Records that `count` epochs ended at batch `number`, and caps the ends of older epochs at `number`.
    pub(crate) fn push(&mut self, count: u64, number: u64) {
        let count = count.min(EPOCHS as u64) as usize;
        self.0.rotate_right(count);
        self.0[..count].fill(number);
        for end in &mut self.0[count..] {
            *end = number.min(*end);
        }
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut reader = WireReader::over(bytes);
        let mut ends = [0; EPOCHS];
        for end in &mut ends {
            *end = reader.u64().ok()?;
        }
        let checksum = reader.u32().ok()?;
        (checksum == crc32c(&bytes[..CHECKED_BYTES])).then_some(Self(ends))
    }

    pub(crate) fn emit(&self, bytes: &mut [u8]) {
        let mut emitter = SliceWriter::new(bytes);
        for end in self.0 {
            emitter.u64(end);
        }
        let checksum = crc32c(emitter.written());
        emitter.u32(checksum);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_ends_at_the_lowest_later_fork() {
        let mut ends = EpochEnds::UNKNOWN;
        ends.push(1, 5);
        ends.push(1, 9);
        ends.push(2, 7);
        let found = [1, 2, 3, 4, 5, u64::MAX].map(|age| ends.get(age));
        assert_eq!(found, [7, 7, 7, 5, 5, 5]);
        ends.push(u64::MAX, 20);
        assert_eq!(ends.get(100), 20);
    }

    #[test]
    fn damaged_or_absent_ends_are_not_used() {
        let mut bytes = [0; CHECKED_BYTES + 4];
        assert_eq!(EpochEnds::parse(&bytes), None);
        let mut ends = EpochEnds::UNKNOWN;
        ends.push(1, 5);
        ends.emit(&mut bytes);
        assert_eq!(EpochEnds::parse(&bytes), Some(ends));
        bytes[0] ^= 1;
        assert_eq!(EpochEnds::parse(&bytes), None);
    }
}
