//! Capacities of the volume pool.

limits! {
    /// Volumes.
    VOLUMES_MAX = 32;
    /// Snapshots of all volumes.
    VOLUME_SNAPSHOTS_MAX = 128;
    /// Disks that mirror the pool.
    VOLUME_REPLICAS_MAX = 3;
    /// Bytes of the name of a volume or snapshot.
    VOLUME_NAME_MAX = 32;
    /// 4 KiB blocks in the volume pool (16 GiB in total); each costs nine bits of memory.
    VOLUME_POOL_BLOCKS_MAX = 4 << 20;
    /// Cached map pages.
    VOLUME_MAP_PAGES = 96;
    /// Map pages changed by one transaction.
    VOLUME_DIRTY_PAGES_MAX = 56;
    /// Bounce buffers for volume requests whose blocks are not contiguous on disk.
    VOLUME_BOUNCES = 32;
    /// Pending requests of volumes.
    VOLUME_REQUESTS_MAX = 64;
    /// Blocks of one request: 128 KiB.
    VOLUME_REQUEST_BLOCKS_MAX = 32;
    /// Concurrent disk transfers of volumes: enough for a transaction's pages plus one per block of a request.
    VOLUME_TRANSFERS_MAX = 128;
    /// Blocks freed by one transaction.
    VOLUME_FREED_MAX = 4096;
    /// Dropped trees waiting to be freed in the background; four times what one transaction can drop.
    VOLUME_DROPPED_MAX = 4 * (VOLUME_DIRTY_PAGES_MAX + VOLUME_CHANGES_MAX);
    /// Pending changes to the table of volumes.
    VOLUME_CHANGES_MAX = 16;
    /// Bytes of a transaction's record: the new roots of all volumes, and some rows of the table.
    VOLUME_RECORD_BYTES = 4096;
    /// Bytes of an object's key.
    VOLUME_KEY_MAX = 64;
    /// Concurrent volume commands of users.
    VOLUME_ERRANDS_MAX = 8;
}
