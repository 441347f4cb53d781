//! Capacities of the device handlers.

limits! {
    /// Default quota: bytes of display memory for each tenant.
    GPU_TENANT_BYTES = 128 << 20;
    /// Pending GPU commands of a tenant; more would delay the other tenants.
    GPU_TENANT_COMMANDS_MAX = 32;
    /// Default quota: network bytes per second for each tenant and direction (100 Mbit/s).
    NETWORK_TENANT_BYTES_PER_S = 12_500_000;
    /// Default quota: disk space that a tenant can address.
    BLOCK_TENANT_BYTES = 10 << 30;
    /// Default quota: disk reads per second.
    BLOCK_TENANT_READS_PER_S = 10_000;
    /// Default quota: disk writes per second.
    BLOCK_TENANT_WRITES_PER_S = 10_000;
    /// Pending disk requests of a tenant: a fair share of a queue of 128.
    BLOCK_TENANT_REQUESTS_MAX = 16;
    /// Entries in the device audit log: denials, console lines and quota changes.
    DEVICE_AUDIT_MAX = 256;
    /// Bytes of a console line in the audit; longer lines are truncated.
    DEVICE_AUDIT_TEXT_MAX = 96;
}
