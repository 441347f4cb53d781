//! Capacities of the device handlers.

limits! {
    /// Bytes of display memory that a tenant may use by default.
    GPU_TENANT_BYTES = 128 << 20;
    /// Pending GPU commands per tenant. The limit keeps one tenant from delaying the others.
    GPU_TENANT_COMMANDS_MAX = 32;
    /// Network bytes per second that a tenant may transfer in each direction by default (100 Mbit/s).
    NETWORK_TENANT_BYTES_PER_S = 12_500_000;
    /// Bytes of disk space that a tenant may address by default.
    BLOCK_TENANT_BYTES = 10 << 30;
    /// Disk reads per second that a tenant may make by default.
    BLOCK_TENANT_READS_PER_S = 10_000;
    /// Disk writes per second that a tenant may make by default.
    BLOCK_TENANT_WRITES_PER_S = 10_000;
    /// Pending disk requests per tenant. The limit keeps one tenant from filling the disk's queue.
    BLOCK_TENANT_REQUESTS_MAX = 16;
    /// Entries in the device audit log: denials, console lines and quota changes.
    DEVICE_AUDIT_MAX = 256;
    /// Length of a console line in the device audit log, in bytes. Longer lines are truncated.
    DEVICE_AUDIT_TEXT_MAX = 96;
}
