//! Capacities of the FAT file system.

use rayos_base::limits::FILE_BUFFER_BYTES;

limits! {
    /// The maximum number of concurrent file commands, including downloads. Users and SFTP cannot take all of them.
    FILE_COMMANDS_MAX = 11;
    /// The size of one line in the file system's cache.
    FILE_LINE_BYTES = 4096;
    /// The number of lines in the file system's cache. The largest transaction needs ten.
    FILE_LINES_MAX = 32;
    /// The maximum number of sectors a transaction changes. Fits a 64 KiB directory cluster and its links.
    FILE_CHANGED_SECTORS_MAX = 160;
    /// The maximum size of one disk write by the file system.
    FILE_WRITE_BYTES = 16 * 1024;
    /// The maximum number of concurrent disk writes by the file system.
    FILE_WRITES_MAX = 4;
}

// A transaction must hold one write's data, plus four copies of the FAT sectors that one change examines.
const _: () = assert!(FILE_BUFFER_BYTES / 512 + 4 * 18 <= FILE_CHANGED_SECTORS_MAX);
// The cache must hold all the FAT sectors of one change at once, plus some for other operations.
const _: () = assert!(FILE_LINES_MAX * FILE_LINE_BYTES / 512 >= 4 * 18);
const _: () = assert!(FILE_CHANGED_SECTORS_MAX < u8::MAX as usize);
