//! Capacities of the write-ahead log.

limits! {
    /// Bytes of a record in a write-ahead log.
    LOG_RECORD_BYTES_MAX = 64 * 1024;
    /// Bytes of a write-ahead log batch: enough for a record of maximum size plus headers.
    LOG_BATCH_BYTES = 66 * 1024;
    /// Bytes of a batch in a log with small records; equal to the size of both superblocks together.
    LOG_SMALL_BATCH_BYTES = 8 * 1024;
    /// Unfinished batches of a write-ahead log.
    LOG_BATCHES_MAX = 3;
    /// Buffers of a write-ahead log.
    LOG_BUFFERS_MAX = LOG_BATCHES_MAX + 3;
    /// Disk requests of a write-ahead log.
    LOG_REQUESTS_MAX = LOG_BATCHES_MAX + 5;
    /// Entries in a write-ahead log's sparse index; records between entries are found by scanning.
    LOG_INDEX_MAX = 256;
}

const _: () = assert!(LOG_RECORD_BYTES_MAX + 512 <= LOG_BATCH_BYTES);
const _: () =
    assert!(LOG_BATCH_BYTES.is_multiple_of(512) && LOG_SMALL_BATCH_BYTES.is_multiple_of(512));
