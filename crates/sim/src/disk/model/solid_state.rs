//! A simulated SSD: parallel channels behind one link.
//!
//! 0.1 ms per page read, 0.25 ms per page written, eight channels, and a 2 GB/s link. Caching and garbage collection
//! are not modelled.

use super::Access;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::time::{Duration, Instant};

const CHANNELS: usize = 8;
/// Pages of 16 KiB are striped across the channels.
const PAGE_SECTORS: u64 = 32;
const READ: Duration = Duration::from_micros(100);
const WRITE: Duration = Duration::from_micros(250);
/// Flush time once all channels are idle.
const FLUSH: Duration = Duration::from_millis(1);
/// Time for a discard or write-zeroes of any size; only tables change.
const REMAP: Duration = Duration::from_micros(50);
/// Link time per sector at 2 GB/s.
const SECTOR_NANOS: u64 = SECTOR_BYTES as u64 / 2;
/// Pages per request that are modelled individually; the rest cost only link time.
const PAGES_MAX: u64 = 1 << 16;

#[derive(Clone, Default, Debug)]
pub struct SolidState {
    channels: [Instant; CHANNELS],
    link: Instant,
}

impl SolidState {
    pub const REQUESTS_MAX: usize = 32;

    pub fn service(&mut self, now: Instant, access: &Access) -> Instant {
        match access.operation {
            DiskOperation::Read => self.transfer(now, access, READ),
            DiskOperation::Write => self.transfer(now, access, WRITE),
            DiskOperation::Flush => {
                let quiet = self.channels.into_iter().fold(now, Instant::max);
                self.channels = [quiet + FLUSH; CHANNELS];
                quiet + FLUSH
            }
            DiskOperation::Discard | DiskOperation::WriteZeroes => now + REMAP,
        }
    }

    fn transfer(&mut self, now: Instant, access: &Access, page_takes: Duration) -> Instant {
        let first = access.sector / PAGE_SECTORS;
        let last = access.sector.saturating_add(access.sectors.max(1)) - 1;
        let pages = (last / PAGE_SECTORS - first + 1).min(PAGES_MAX);
        let mut ready = now;
        for page in first..first + pages {
            let channel = &mut self.channels[(page % CHANNELS as u64) as usize];
            *channel = now.max(*channel) + page_takes;
            ready = ready.max(*channel);
        }
        let moves = Duration::from_nanos(access.sectors.saturating_mul(SECTOR_NANOS));
        self.link = now.max(self.link) + moves;
        ready.max(self.link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(operation: DiskOperation, sector: u64, sectors: u64) -> Access {
        Access {
            operation,
            sector,
            sectors,
        }
    }

    fn took(requests: &[Access]) -> u64 {
        let mut disk = SolidState::default();
        let ends = requests
            .iter()
            .map(|request| disk.service(Instant::ZERO, request));
        ends.max().unwrap_or_default().as_nanos() / 1_000
    }

    #[test]
    fn a_read_takes_a_tenth_of_a_millisecond_wherever_it_is() {
        for sector in [0, 77, 1 << 30] {
            let read = access(DiskOperation::Read, sector, 8);
            assert_eq!(took(&[read]), 100);
        }
        assert_eq!(took(&[access(DiskOperation::Write, 0, 8)]), 250);
    }

    #[test]
    fn only_requests_on_different_channels_run_in_parallel() {
        let read = |page: u64| access(DiskOperation::Read, page * PAGE_SECTORS, 8);
        assert_eq!(took(&[0, 1, 2, 3, 4, 5, 6, 7].map(read)), 100);
        assert_eq!(took(&[0, 8, 16].map(read)), 300);
    }

    #[test]
    fn a_mebibyte_keeps_all_channels_and_the_link_busy() {
        let read = access(DiskOperation::Read, 0, 2_048);
        assert_eq!(took(&[read]), 800);
        let all: Vec<_> = (0..4)
            .map(|at| access(DiskOperation::Discard, at, 8))
            .collect();
        assert_eq!(took(&all), 50);
        assert!(took(&[access(DiskOperation::Read, u64::MAX - 1, u64::MAX)]) > 800);
    }

    #[test]
    fn a_flush_waits_for_what_was_written() {
        let write = access(DiskOperation::Write, 0, 8);
        let flush = access(DiskOperation::Flush, 0, 0);
        assert_eq!(took(&[write, flush]), 1_250);
    }
}
