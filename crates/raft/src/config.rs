//! How long a node waits, and how much memory the log may take.

use rayos_base::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct RaftConfig {
    /// So long a follower hears nothing of its leader before it asks for votes: at least this,
    /// at most twice; on slow networks longer (`Pace`). It is the same for all nodes.
    pub election_timeout: Duration,
    /// Reads without a round of messages. They are up to date only as long as no clock of a
    /// voter runs more than a tenth faster than the leader's, and none jumps.
    pub has_lease_reads: bool,
    /// Memory of the log; a snapshot is due when half of it is filled.
    pub log_bytes_max: usize,
    /// The largest snapshot of the state.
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
    /// What fits into a log on the disk with that room, and into that memory. Two snapshots are on
    /// the disk while the second is written, and twice the entries.
    pub fn sized(log_capacity: u64, memory: usize) -> Self {
        let part = |eighths: u64| (log_capacity / 8 * eighths) as usize;
        Self {
            log_bytes_max: part(1).min(memory / 4),
            snapshot_bytes_max: part(3).min(memory / 2),
            ..Self::default()
        }
    }

    /// The largest entry that is sure to find space: only a log that is half full is compacted.
    pub const fn entry_bytes_max(&self) -> usize {
        const HEADERS_BYTES_MAX: usize = 256;
        (self.log_bytes_max / 2).saturating_sub(HEADERS_BYTES_MAX)
    }

    /// No voter is more impatient than that, whatever it has measured.
    pub fn lease(&self) -> Duration {
        Duration::from_nanos(self.election_timeout.as_nanos() / 10 * 9)
    }
}
