//! Capacities of the firewall.

use rayos_base::limits::TENANTS_MAX;

limits! {
    /// The maximum number of firewall rules.
    FIREWALL_RULES_MAX = 2048;
    /// The maximum number of tracked flows. The table has one slot per 32 KiB of memory, and at least 1024.
    FLOWS_MAX = 32 * 1024;
    /// The maximum number of flows started by one tenant, so that no tenant can fill the flow table.
    FLOWS_TENANT_MAX = 128;
    /// The maximum number of ports that services may open in the firewall.
    FIREWALL_OFFERS_MAX = 256;
}

const _: () = assert!(TENANTS_MAX + FLOWS_MAX < u16::MAX as usize);
