//! Capacities of partition tables.

limits! {
    /// Buffer for probing and formatting disks; probes read 80 KiB to find signatures at offsets up to 64 KiB.
    LAYOUT_BUFFER_BYTES = 128 * 1024;
    /// Partitions of a disk that are read: the usual size of a GPT.
    PARTITIONS_MAX = 128;
}
