//! The counters of a queue.

use crate::IoPriority;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::histogram::Histogram;
use rayos_base::time::Duration;

counters! {
    /// What became of the requests to a disk.
    pub struct Counts: "disk" {
        /// Requests that the queue of a disk took.
        submitted,
        /// Requests that a disk has answered.
        done,
        /// Requests that failed in the end.
        errors,
        /// Requests that were not taken, because the queue was full.
        refused,
        /// Requests that went along with a neighbour.
        merged,
        /// Transfers that were given to a disk.
        transfers,
        /// Requests that a disk has failed and that were sent again.
        retried,
        /// Requests sent before others because they had waited too long.
        overdue,
        /// Answers of a disk that nobody had asked for.
        answers_ignored,
        /// Reads that a disk has answered.
        reads,
        /// Writes that a disk has answered, with discarded and zeroed ranges.
        writes,
        /// Bytes read.
        read_bytes,
        /// Bytes written.
        written_bytes,
        /// Most requests that there were at a time.
        high_water: usize,
        /// Most transfers that a disk had at a time.
        in_flight_high_water: usize,
        /// From the arrival of a read to its answer.
        read_latency: Histogram,
        /// From the arrival of a write to its answer.
        write_latency: Histogram,
        /// From the arrival of a flush to its answer.
        flush_latency: Histogram,
        /// From the arrival of a real-time request to its answer.
        real_time_latency: Histogram,
    }
}

impl Counts {
    pub(crate) fn on_completed(
        &mut self,
        operation: DiskOperation,
        sectors: u64,
        latency: Duration,
    ) {
        let bytes = sectors * SECTOR_BYTES as u64;
        match operation {
            DiskOperation::Read => {
                self.reads += 1;
                self.read_bytes += bytes;
                self.read_latency.add(latency);
            }
            DiskOperation::Flush => self.flush_latency.add(latency),
            _ => {
                self.writes += 1;
                self.written_bytes += bytes * u64::from(operation == DiskOperation::Write);
                self.write_latency.add(latency);
            }
        }
    }

    /// The latency of all requests.
    pub(crate) fn latency(&self) -> Histogram {
        let transfers = self.read_latency.clone().merged(&self.write_latency);
        transfers.merged(&self.flush_latency)
    }
}

pub struct BlockQueueView<'a> {
    pub counts: &'a Counts,
    /// Requests in the scheduler.
    pub waiting: usize,
    /// `waiting` by priority class, in the order of `IoPriority::CLASSES`.
    pub waiting_by_class: [usize; IoPriority::CLASSES.len()],
    /// Flushes that wait for the one in flight.
    pub waiting_to_flush: usize,
    /// Requests delayed by their tenant's bandwidth limit.
    pub throttled: usize,
    pub in_flight: usize,
    pub depth: usize,
}
