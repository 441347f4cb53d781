//! Capacities of the firewall.

use rayos_base::limits::TENANTS_MAX;

limits! {
    /// Firewall rules.
    FIREWALL_RULES_MAX = 2048;
    /// Flows tracked by the firewall; the table has one entry per 32 KiB of memory, and at least 1024.
    FLOWS_MAX = 32 * 1024;
    /// Flows initiated by one tenant, so that no tenant can fill the flow table.
    FLOWS_TENANT_MAX = 128;
    /// Ports opened by services.
    FIREWALL_OFFERS_MAX = 256;
}

const _: () = assert!(TENANTS_MAX + FLOWS_MAX < u16::MAX as usize);
