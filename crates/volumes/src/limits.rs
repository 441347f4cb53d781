//! Capacities of the volume pool.

limits! {
    /// Maximum number of volumes. A small disk has fewer, because their table must fit into its log.
    VOLUMES_MAX = 4092;
    /// Number of further volumes that only the store, backups and history may create.
    VOLUMES_RESERVED = 4;
    /// Number of further volumes for the replicas of distributed volumes and their snapshots. A small disk has fewer.
    VOLUMES_DISTSTORE_MAX = 6144;
    /// Maximum number of snapshots, across all volumes. A small disk has fewer, too.
    VOLUME_SNAPSHOTS_MAX = 4096;
    /// Maximum number of disks that mirror the pool.
    VOLUME_REPLICAS_MAX = 3;
    /// Maximum length of a volume or snapshot name, in bytes.
    VOLUME_NAME_MAX = 32;
    /// Maximum number of 4 KiB blocks in the pool (16 TiB), because block numbers have 32 bits.
    VOLUME_POOL_BLOCKS_MAX = u32::MAX as usize;
    /// Number of pages of the space map that the cache can hold. Each has the reference counts of 8 MiB.
    VOLUME_SPACE_PAGES = 256;
    /// Maximum number of block map pages in the cache. A machine with less than 4 GiB has fewer.
    VOLUME_MAP_PAGES = 16 * 1024;
    /// Maximum number of block map pages that one transaction can change. A small cache allows fewer.
    VOLUME_DIRTY_PAGES_MAX = 4096;
    /// Maximum number of volumes that one transaction can write to. Their roots must fit into its record.
    VOLUME_DIRTY_TREES_MAX = 56;
    /// Maximum number of written blocks that only the log knows of. A mount replays them.
    VOLUME_INTENTS_MAX = 8192;
    /// Number of temporary buffers for volume requests whose blocks are not contiguous on disk.
    VOLUME_BOUNCE_BUFFERS = 32;
    /// Maximum number of pending requests, across all volumes.
    VOLUME_REQUESTS_MAX = 64;
    /// Maximum number of blocks in one read or write request (128 KiB).
    VOLUME_REQUEST_BLOCKS_MAX = 32;
    /// Maximum number of concurrent disk transfers. One transaction and one request fit together.
    VOLUME_TRANSFERS_MAX = 128;
    /// Maximum number of blocks whose reference counts one transaction can change.
    VOLUME_DELTAS_MAX = 16 * 1024;
    /// Maximum number of deleted map trees waiting to be freed. Their list must fit into the root of the space map.
    VOLUME_DROPPED_MAX = 160;
    /// Maximum number of freed block ranges that are collected for discards. Further ones are not discarded.
    VOLUME_DISCARDS_MAX = 4096;
    /// Maximum number of pending changes to the table of volumes.
    VOLUME_CHANGES_MAX = 16;
    /// Maximum size of a transaction's journal record, which holds new volume roots and table rows.
    VOLUME_RECORD_BYTES = 4096;
    /// Maximum length of an object's key, in bytes.
    VOLUME_KEY_MAX = 64;
    /// Maximum number of volume commands that can run at the same time.
    VOLUME_COMMANDS_MAX = 8;
}

/// The slots of the table of volumes.
pub(crate) const VOLUME_SLOTS: usize = VOLUMES_MAX + VOLUMES_RESERVED + VOLUMES_DISTSTORE_MAX;
