//! The counters of a queue.

use crate::IoPriority;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::histogram::Histogram;
use rayos_base::time::Duration;

counters! {
    /// Request counters of a disk queue.
    pub struct Counts: "disk" {
        /// Requests accepted by the disk queue.
        submitted,
        /// Requests that completed successfully.
        done,
        /// Requests that completed with an error, after any retries.
        errors,
        /// Requests rejected because the queue was full.
        refused,
        /// Requests merged with an adjacent request.
        merged,
        /// Transfers submitted to the disk.
        transfers,
        /// Requests retried after a disk error.
        retried,
        /// Requests sent before others because they had waited too long.
        overdue,
        /// Disk completions ignored because they matched no transfer in flight.
        answers_ignored,
        /// Completed reads.
        reads,
        /// Completed writes, including discard and write-zeroes requests.
        writes,
        /// Bytes read.
        read_bytes,
        /// Bytes written.
        written_bytes,
        /// Peak number of requests in the queue.
        high_water: usize,
        /// Peak number of transfers in flight.
        in_flight_high_water: usize,
        /// Latency of reads, from arrival to completion.
        read_latency: Histogram,
        /// Latency of writes, from arrival to completion.
        write_latency: Histogram,
        /// Latency of flushes, from arrival to completion.
        flush_latency: Histogram,
        /// Latency of real-time requests, from arrival to completion.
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
