//! Timing models of disks.
//!
//! A model has no data and no clock. It computes completion times deterministically from requests and their submission
//! times. Results are the model's times, never those of a real disk.
//!
//! The hard disk model has the timings of an ordinary SATA disk: 9 ms average seek, 4.2 ms for half a rotation, 147
//! MB/s along a track. All tracks have the same length. The disk reads one track ahead, so a slightly late sequential
//! read does not wait for a rotation. Writes are not cached.
//!
//! The SSD model reads a page in 0.1 ms and writes one in 0.25 ms. It has eight channels and a 2 GB/s link. Caching and
//! garbage collection are not modelled.

use rayos_base::disk::{DiskOperation, DiskRequest, SECTOR_BYTES};
use rayos_base::time::{Duration, Instant};

const ROTATION_NANOS: u64 = 60_000_000_000 / 7_200;
/// The number of sectors per track, which makes a track 1.2 MiB.
const TRACK_SECTORS: u64 = 2_400;
/// The time that the head takes to settle after a seek.
const SETTLE: Duration = Duration::from_micros(500);
/// The seek time factor. It is multiplied by the square root of the distance in tracks.
///
/// The longest seek, across 128 GiB, takes 16 ms. Smaller disks have shorter seeks.
const SEEK_NANOS: u64 = 47_841;
const SEEK_NANOS_MAX: u64 = 16_000_000;
/// The offset between the starts of adjacent tracks. It lets the head settle before the next track's first sector
/// arrives.
const SKEW_SECTORS: u64 =
    ((SETTLE.as_nanos() + SEEK_NANOS) * TRACK_SECTORS).div_ceil(ROTATION_NANOS);

/// Latency of a read served from the read-ahead buffer.
const FROM_BUFFER: Duration = Duration::from_micros(50);

const CHANNELS: usize = 8;
/// The number of sectors in a 16 KiB flash page. Pages are striped across the channels.
const PAGE_SECTORS: u64 = 32;
const READ: Duration = Duration::from_micros(100);
const WRITE: Duration = Duration::from_micros(250);
/// Flush time once all channels are idle.
const FLUSH: Duration = Duration::from_millis(1);
/// The time that a discard or write-zeroes request takes. Its size does not matter, because only the SSD's mapping
/// tables change.
const REMAP: Duration = Duration::from_micros(50);
/// Link time per sector at 2 GB/s.
const SECTOR_NANOS: u64 = SECTOR_BYTES as u64 / 2;
/// The maximum number of pages per request that are modelled individually. Further pages add only their transfer time.
const PAGES_MAX: u64 = 1 << 16;

/// The parts of a request that affect its latency.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskAccess {
    pub operation: DiskOperation,
    pub sector: u64,
    /// Number of sectors accessed; 0 for a flush.
    pub sectors: u64,
}

rayos_base::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ModelKind {
        Hdd => "hdd",
        Ssd => "ssd",
    }
}

/// How long requests take.
#[derive(Clone, Debug)]
pub enum DiskModel {
    /// Every request takes this long.
    Fixed(Duration),
    Hdd(HardDisk),
    Ssd(SolidStateDisk),
}

impl ModelKind {
    /// Creates an idle model of this kind.
    pub fn new_model(self) -> DiskModel {
        match self {
            Self::Hdd => DiskModel::Hdd(HardDisk::default()),
            Self::Ssd => DiskModel::Ssd(SolidStateDisk::default()),
        }
    }
}

impl DiskModel {
    /// Returns the completion time of a request submitted at `now`. `now` must not decrease between calls.
    pub fn submit(&mut self, now: Instant, request: &DiskRequest) -> Instant {
        let access = &DiskAccess {
            operation: request.operation,
            sector: request.sector,
            sectors: request.sectors,
        };
        match self {
            Self::Fixed(latency) => now + *latency,
            Self::Hdd(disk) => disk.submit(now, access),
            Self::Ssd(disk) => disk.submit(now, access),
        }
    }

    /// The queue depth.
    pub const fn requests_max(&self) -> usize {
        match self {
            Self::Fixed(_) => usize::MAX,
            Self::Hdd(_) => HardDisk::REQUESTS_MAX,
            Self::Ssd(_) => SolidStateDisk::REQUESTS_MAX,
        }
    }
}

#[derive(Clone, Default, Debug)]
pub struct HardDisk {
    /// The track under the head.
    track: u64,
    free_at: Instant,
    /// The sector after the last one read, and when the head reached it. Read-ahead continues from there until another
    /// request arrives.
    read_to: Option<(u64, Instant)>,
}

impl HardDisk {
    /// The queue depth: a hard disk serves one request at a time, in order.
    pub const REQUESTS_MAX: usize = 1;

    pub fn submit(&mut self, now: Instant, access: &DiskAccess) -> Instant {
        let begin = now.max(self.free_at);
        self.free_at = match access.operation {
            DiskOperation::Read => self.read(begin, access),
            DiskOperation::Write => {
                self.read_to = None;
                self.transfer(begin, access)
            }
            // There is no cache to flush and no data to transfer.
            _ => begin + SETTLE,
        };
        self.free_at
    }

    fn read(&mut self, begin: Instant, access: &DiskAccess) -> Instant {
        let end = match self.read_to {
            Some((sector, at)) if sector == access.sector => {
                // Read-ahead covers at most one track.
                let full = Instant::from_nanos(begin.as_nanos().saturating_sub(ROTATION_NANOS));
                at.max(full) + rotation_time(self.pass(access))
            }
            _ => self.transfer(begin, access),
        };
        let next = access.sector.saturating_add(access.sectors);
        self.read_to = Some((next, end));
        end.max(begin + FROM_BUFFER)
    }

    fn transfer(&mut self, begin: Instant, access: &DiskAccess) -> Instant {
        let track = access.sector / TRACK_SECTORS;
        let there = begin + self.seek(track);
        let under_head = there + until_under_head(there, access.sector);
        under_head + rotation_time(self.pass(access))
    }

    /// Moves the head to the end of the access; returns the number of sectors passed.
    fn pass(&mut self, access: &DiskAccess) -> u64 {
        let last = access.sector.saturating_add(access.sectors.max(1)) - 1;
        self.track = last / TRACK_SECTORS;
        let crossed = self.track - access.sector / TRACK_SECTORS;
        // Each track change adds the skew, because the platter keeps rotating while the head moves.
        access.sectors.saturating_add(crossed * SKEW_SECTORS)
    }

    fn seek(&self, track: u64) -> Duration {
        let distance = track.abs_diff(self.track);
        if distance == 0 {
            return Duration::ZERO;
        }
        // Scale before the integer root, to keep precision for short seeks.
        let square = u128::from(SEEK_NANOS) * u128::from(SEEK_NANOS) * u128::from(distance);
        let travel = (square.isqrt() as u64).min(SEEK_NANOS_MAX);
        Duration::from_nanos(SETTLE.as_nanos() + travel)
    }
}

/// Rotational delay until `sector` is under the head.
fn until_under_head(now: Instant, sector: u64) -> Duration {
    let track = sector / TRACK_SECTORS;
    let in_track = sector % TRACK_SECTORS;
    let position = (in_track + track % TRACK_SECTORS * SKEW_SECTORS) % TRACK_SECTORS;
    let wanted = rotation_time(position).as_nanos();
    let angle = now.as_nanos() % ROTATION_NANOS;
    Duration::from_nanos((wanted + ROTATION_NANOS - angle) % ROTATION_NANOS)
}

/// Time for `sectors` sectors to pass the head.
const fn rotation_time(sectors: u64) -> Duration {
    Duration::from_nanos((sectors as u128 * ROTATION_NANOS as u128 / TRACK_SECTORS as u128) as u64)
}

#[derive(Clone, Default, Debug)]
pub struct SolidStateDisk {
    channels: [Instant; CHANNELS],
    link: Instant,
}

impl SolidStateDisk {
    pub const REQUESTS_MAX: usize = 32;

    pub fn submit(&mut self, now: Instant, access: &DiskAccess) -> Instant {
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

    fn transfer(&mut self, now: Instant, access: &DiskAccess, page_takes: Duration) -> Instant {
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
    use rayos_base::prng::Prng;

    const SECTORS: u64 = 1 << 28;

    fn read(sector: u64, sectors: u64) -> DiskAccess {
        access(DiskOperation::Read, sector, sectors)
    }

    fn average(requests: u64, mut next: impl FnMut(&mut HardDisk, Instant) -> Instant) -> Duration {
        let mut disk = HardDisk::default();
        let mut now = Instant::ZERO;
        for _ in 0..requests {
            now = next(&mut disk, now);
        }
        Duration::from_nanos(now.as_nanos() / requests)
    }

    #[test]
    fn a_random_read_takes_an_average_seek_and_half_a_rotation() {
        let mut prng = Prng::new(1);
        let took = average(5_000, |disk, now| {
            disk.submit(now, &read(prng.below(SECTORS - 8), 8))
        });
        assert!((12_800..13_800).contains(&took.as_micros()), "{took}");
    }

    #[test]
    fn sequential_reads_cost_only_the_transfer_even_across_tracks() {
        let mut sector = 0;
        let took = average(20_000, |disk, now| {
            sector += 128;
            disk.submit(now, &read(sector - 128, 128))
        });
        // 64 KiB at 147 MB/s, plus a track change on every 19th request.
        assert!((440..480).contains(&took.as_micros()), "{took}");
    }

    #[test]
    fn a_slightly_late_sequential_read_does_not_wait_for_a_rotation() {
        let mut disk = HardDisk::default();
        let mut now = disk.submit(Instant::ZERO, &read(0, 64));
        let begin = now;
        for chunk in 1..200 {
            let submitted = now + Duration::from_micros(100);
            now = disk.submit(submitted, &read(chunk * 64, 64));
        }
        let took = now.since(begin).as_micros() / 199;
        assert!((220..260).contains(&took), "{took}");
        // After a pause, the read-ahead buffer holds exactly one track.
        let late = now + Duration::from_secs(1);
        let all = disk.submit(late, &read(200 * 64, 4_800));
        let took = all.since(late).as_nanos();
        assert!(
            (ROTATION_NANOS..2 * ROTATION_NANOS).contains(&took),
            "{took}"
        );
        // A slightly late write must wait for the next rotation.
        let write = |sector| access(DiskOperation::Write, sector, 64);
        let first = disk.submit(all, &write(0));
        let second = disk.submit(first + Duration::from_micros(100), &write(64));
        assert!(second.since(first).as_nanos() > ROTATION_NANOS / 2);
    }

    #[test]
    fn rereading_a_sector_takes_one_rotation() {
        let mut disk = HardDisk::default();
        let first = disk.submit(Instant::ZERO, &read(100, 8));
        let again = disk.submit(first, &read(100, 8));
        assert_eq!(again.since(first).as_micros(), ROTATION_NANOS / 1_000);
    }

    #[test]
    fn a_far_seek_takes_longer_and_two_requests_do_not_overlap() {
        let disk = HardDisk::default();
        let seeks = [1, 10, 1_000, 100_000].map(|track| disk.seek(track).as_nanos());
        assert!(seeks.is_sorted() && seeks[0] > SETTLE.as_nanos());
        assert!(disk.seek(u64::MAX).as_nanos() <= SEEK_NANOS_MAX + SETTLE.as_nanos());
        let mut disk = disk;
        let first = disk.submit(Instant::ZERO, &read(5_000, 8));
        let second = disk.submit(Instant::ZERO, &read(9_000_000, 8));
        assert!(second.since(first) > SETTLE);
        assert!(disk.submit(Instant::ZERO, &read(u64::MAX, u64::MAX)) > second);
    }

    fn access(operation: DiskOperation, sector: u64, sectors: u64) -> DiskAccess {
        DiskAccess {
            operation,
            sector,
            sectors,
        }
    }

    fn took(requests: &[DiskAccess]) -> u64 {
        let mut disk = SolidStateDisk::default();
        let ends = requests
            .iter()
            .map(|request| disk.submit(Instant::ZERO, request));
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
