//! Capacities of the write-ahead log.

limits! {
    /// Maximum size of a record in a write-ahead log.
    LOG_RECORD_BYTES_MAX = 64 * 1024;
    /// Maximum size of a write-ahead log batch. The largest record fits, with its headers.
    LOG_BATCH_BYTES = 66 * 1024;
    /// Maximum batch size in a log with small records. It equals the size of both superblocks together.
    LOG_SMALL_BATCH_BYTES = 8 * 1024;
    /// Maximum number of batches that a write-ahead log can have in flight.
    LOG_BATCHES_MAX = 3;
    /// Maximum number of buffers that one write-ahead log uses.
    LOG_BUFFERS_MAX = LOG_BATCHES_MAX + 3;
    /// Maximum number of disk requests that one write-ahead log can have in flight.
    LOG_REQUESTS_MAX = LOG_BATCHES_MAX + 5;
    /// Maximum number of entries in a write-ahead log's index. Other records are found by scanning.
    LOG_INDEX_MAX = 256;
}

const _: () = assert!(LOG_RECORD_BYTES_MAX + 512 <= LOG_BATCH_BYTES);
const _: () =
    assert!(LOG_BATCH_BYTES.is_multiple_of(512) && LOG_SMALL_BATCH_BYTES.is_multiple_of(512));
