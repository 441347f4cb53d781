//! Capacities of the firewall.

use rayos_base::limits::TENANTS_MAX;

limits! {
    /// The maximum number of firewall rules.
    FIREWALL_RULES_MAX = 2048;
    /// The maximum number of tracked flows. It follows memory, and `limit=` sets it.
    FLOWS_MAX = 63 * 1024;
    /// The maximum number of flows started by one tenant. It follows memory, and `limit=` sets it.
    FLOWS_TENANT_MAX = 16 * 1024;
    /// The maximum number of ports that services may open in the firewall.
    FIREWALL_SERVICE_PORTS_MAX = 256;
}

const _: () = assert!(TENANTS_MAX + FLOWS_MAX < u16::MAX as usize);
