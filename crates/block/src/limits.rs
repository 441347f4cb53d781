//! Capacities of the I/O queues.

use rayos_base::limits::{BLOCK_REQUEST_BYTES_MAX, BLOCK_REQUESTS_MAX};

limits! {
    /// Requests in the queue of a disk: four times what the device accepts.
    IO_REQUESTS_MAX = 256;
    /// Merged transfers in flight per disk; each needs a scatter-gather list.
    IO_MERGES_MAX = 16;
    /// Bytes of one merged transfer.
    IO_MERGED_BYTES_MAX = 1 << 20;
}

const _: () = assert!(IO_REQUESTS_MAX >= BLOCK_REQUESTS_MAX && IO_REQUESTS_MAX < u16::MAX as usize);
const _: () = assert!(IO_MERGED_BYTES_MAX <= BLOCK_REQUEST_BYTES_MAX);
