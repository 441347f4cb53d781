//! Capacities of partition tables.

limits! {
    /// The size of the buffer for probing and formatting disks. A probe reads 80 KiB.
    LAYOUT_BUFFER_BYTES = 128 * 1024;
    /// The maximum number of partitions that are read from a disk. A GPT usually has this many entries.
    PARTITIONS_MAX = 128;
}
