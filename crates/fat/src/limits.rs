//! Capacities of the FAT file system.

use rayos_base::limits::FILE_WORK_BYTES;

limits! {
    /// File commands at a time, downloads included: one per console.
    FILE_WORKS_MAX = 4;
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

// A transaction must hold one write's data, plus four copies of the FAT sectors that one change examines.
const _: () = assert!(FILE_WORK_BYTES / 512 + 4 * 18 <= FILE_CHANGED_SECTORS_MAX);
// The cache must hold all the FAT sectors of one change at once, plus some for other operations.
const _: () = assert!(FILE_LINES_MAX * FILE_LINE_BYTES / 512 >= 4 * 18);
const _: () = assert!(FILE_CHANGED_SECTORS_MAX < u8::MAX as usize);
