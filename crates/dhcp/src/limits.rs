//! Capacities of the DHCP client.

limits! {
    /// DHCP clients, one for each tenant's interface.
    DHCP_CLIENTS_MAX = 8;
    /// Events in a DHCP client's history.
    DHCP_HISTORY_MAX = 16;
    /// Messages and actions of a DHCP client in one step.
    DHCP_OUTPUTS_MAX = 8;
    /// Bytes of a DHCP option after its parts are concatenated (RFC 3396).
    DHCP_OPTION_BYTES_MAX = 512;
    /// Addresses in each list of a DHCP lease: routers, name servers and time servers.
    LEASE_ADDRESSES_MAX = 4;
    /// Static routes of a lease.
    LEASE_ROUTES_MAX = 8;
    /// Search domains of a lease.
    LEASE_DOMAINS_MAX = 4;
    /// Bytes of a host or domain name in a lease.
    LEASE_NAME_MAX = 64;
}
