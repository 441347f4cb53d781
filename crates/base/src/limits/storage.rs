//! Capacities of the storage subsystem, each with its reason.

use super::{BLOCK_REQUEST_BYTES_MAX, BLOCK_REQUESTS_MAX, VIRTIO_QUEUE_ENTRIES_MAX};

limits! {
    /// Disk commands at a time: one per console.
    DISK_ERRANDS_MAX = 4;
    /// Bytes that a disk command reads or writes: eight sectors, which fill a screen.
    DISK_ERRAND_BYTES = 4096;
    /// Buffer to identify and format disks: it reads 80 KiB, because signatures of other systems are up to 64 KiB
    /// from the start.
    LAYOUT_BUFFER_BYTES = 128 * 1024;
    /// Requests of a disk benchmark at a time.
    MEASURE_DEPTH_MAX = 32;
    /// Returned DMA buffers that are kept for the next disk: those of all logs, twice.
    SHELF_BUFFERS_MAX = 60;
    /// Partitions of a disk that are read: the usual size of a GPT.
    PARTITIONS_MAX = 128;
    /// Requests in the queue of a disk: four times what the device accepts.
    IO_REQUESTS_MAX = 256;
    /// Buffers of one merged transfer.
    IO_PIECES_MAX = 128;
    /// Merged transfers of a disk at a time; each has a list of buffers.
    IO_MERGES_MAX = 16;
    /// Bytes of one merged transfer.
    IO_MERGED_BYTES_MAX = 1 << 20;
    /// Volumes.
    VOLUMES_MAX = 32;
    /// Snapshots of all volumes.
    VOLUME_SNAPSHOTS_MAX = 128;
    /// Disks that mirror the pool.
    VOLUME_REPLICAS_MAX = 3;
    /// Bytes of the name of a volume or snapshot.
    VOLUME_NAME_MAX = 32;
    /// Blocks of 4 KiB in the pool: 16 GiB; each takes a byte and a bit of memory.
    VOLUME_POOL_BLOCKS_MAX = 4 << 20;
    /// Cached map pages.
    VOLUME_MAP_PAGES = 96;
    /// Map pages changed by one transaction.
    VOLUME_DIRTY_PAGES_MAX = 56;
    /// Blocks of memory for requests that lie in several places on the disk.
    VOLUME_BOUNCES = 32;
    /// Pending requests of volumes.
    VOLUME_REQUESTS_MAX = 64;
    /// Blocks of one request: 128 KiB.
    VOLUME_REQUEST_BLOCKS_MAX = 32;
    /// Transfers that the volumes have with disks: the pages of a transaction, and a request's blocks each by itself.
    VOLUME_TRANSFERS_MAX = 128;
    /// Blocks freed by one transaction.
    VOLUME_FREED_MAX = 4096;
    /// Trees that are taken apart in the background; as many as a transaction can drop, four times.
    VOLUME_DROPPED_MAX = 4 * (VOLUME_DIRTY_PAGES_MAX + VOLUME_CHANGES_MAX);
    /// Pending changes to the table of volumes.
    VOLUME_CHANGES_MAX = 16;
    /// Bytes of a transaction's record: the new roots of all volumes, and some rows of the table.
    VOLUME_RECORD_BYTES = 4096;
    /// Bytes of an object's key.
    VOLUME_KEY_MAX = 64;
    /// Concurrent volume commands of users.
    VOLUME_ERRANDS_MAX = 8;

    /// Bytes of a record in a write-ahead log.
    LOG_RECORD_BYTES_MAX = 64 * 1024;
    /// Bytes of a batch of a log with records of that length; headers are counted in.
    LOG_BATCH_BYTES = 66 * 1024;
    /// Bytes of a batch of a log with small records; as long as both superblocks.
    LOG_SMALL_BATCH_BYTES = 8 * 1024;
    /// Unfinished batches of a write-ahead log.
    LOG_BATCHES_MAX = 3;
    /// Buffers of a write-ahead log.
    LOG_BUFFERS_MAX = LOG_BATCHES_MAX + 3;
    /// Disk requests of a write-ahead log.
    LOG_REQUESTS_MAX = LOG_BATCHES_MAX + 5;
    /// Records of earlier boots in one answer.
    CHRONICLE_SHOWN_MAX = 256;
    /// Bytes of such an answer.
    CHRONICLE_ANSWER_BYTES = CHRONICLE_SHOWN_MAX * 288;
    /// Places that a log remembers; between them it reads.
    LOG_INDEX_MAX = 256;
    /// File commands at a time, downloads included: one per console.
    FILE_WORKS_MAX = 4;
    /// Buffer of a file command: the longest script, and what is written at once.
    FILE_WORK_BYTES = 32 * 1024;
    /// Bytes of one line of the file system's cache.
    FILE_LINE_BYTES = 4096;
    /// Lines of the file system's cache; the largest change needs ten.
    FILE_LINES_MAX = 32;
    /// Sectors that one transaction changes: a directory's cluster of 64 KiB, and the links to it.
    FILE_CHANGED_SECTORS_MAX = 160;
    /// Bytes of one write to a file system.
    FILE_WRITE_BYTES = 16 * 1024;
    /// Writes to a file system at a time.
    FILE_WRITES_MAX = 4;
}

const _: () = assert!(IO_REQUESTS_MAX >= BLOCK_REQUESTS_MAX && IO_REQUESTS_MAX < u16::MAX as usize);
const _: () = assert!(IO_MERGED_BYTES_MAX <= BLOCK_REQUEST_BYTES_MAX);
const _: () = assert!(LOG_RECORD_BYTES_MAX + 512 <= LOG_BATCH_BYTES);
const _: () =
    assert!(LOG_BATCH_BYTES.is_multiple_of(512) && LOG_SMALL_BATCH_BYTES.is_multiple_of(512));
const _: () = assert!(IO_PIECES_MAX + 2 <= VIRTIO_QUEUE_ENTRIES_MAX);
// One write's data, plus four copies of the FAT sectors that one change examines.
const _: () = assert!(FILE_WORK_BYTES / 512 + 4 * 18 <= FILE_CHANGED_SECTORS_MAX);
// The cache must hold all those sectors at once, plus some for other operations.
const _: () = assert!(FILE_LINES_MAX * FILE_LINE_BYTES / 512 >= 4 * 18);
const _: () = assert!(FILE_CHANGED_SECTORS_MAX < u8::MAX as usize);
