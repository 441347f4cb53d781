//! Timeouts and memory limits of a Raft node.

use rayos_base::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct RaftConfig {
    /// A follower campaigns after one to two times this long without leader contact; longer on slow networks
    /// (`RaftTiming`). It is the same on all nodes.
    pub election_timeout: Duration,
    /// Serves reads without a heartbeat round. They are up to date only if no voter's clock jumps or runs more than 10%
    /// faster than the leader's.
    pub has_lease_reads: bool,
    /// Memory limit of the log; a snapshot is due at half of it.
    pub log_bytes_max: usize,
    pub snapshot_bytes_max: usize,
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_millis(150),
            has_lease_reads: false,
            log_bytes_max: 4 << 20,
            snapshot_bytes_max: 32 << 20,
        }
    }
}

impl RaftConfig {
    /// Limits that fit the given WAL capacity and memory. While a snapshot is written, the disk holds two snapshots and
    /// twice the entries.
    pub fn sized(log_capacity: u64, memory: usize) -> Self {
        let part = |eighths: u64| (log_capacity / 8 * eighths) as usize;
        Self {
            log_bytes_max: part(1).min(memory / 4),
            snapshot_bytes_max: part(3).min(memory / 2),
            ..Self::default()
        }
    }

    /// The largest entry guaranteed to fit: the log is compacted only when half full.
    pub const fn entry_bytes_max(&self) -> usize {
        const HEADERS_BYTES_MAX: usize = 256;
        (self.log_bytes_max / 2).saturating_sub(HEADERS_BYTES_MAX)
    }

    /// Duration of the read lease; shorter than any voter's timeout, whatever it has measured.
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_nanos(self.election_timeout.as_nanos() / 10 * 9)
    }
}
