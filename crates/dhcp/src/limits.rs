//! Capacities of the DHCP client.

limits! {
    /// Maximum number of DHCP clients. Each client serves one tenant's interface.
    DHCP_CLIENTS_MAX = 8;
    /// Maximum number of events in a DHCP client's history.
    DHCP_HISTORY_MAX = 16;
    /// Maximum number of messages and actions that a DHCP client produces in one step.
    DHCP_OUTPUTS_MAX = 8;
    /// Maximum length of a DHCP option in bytes, after its parts are joined (RFC 3396).
    DHCP_OPTION_BYTES_MAX = 512;
    /// Maximum length of each address list in a DHCP lease: routers, name servers and time servers.
    LEASE_ADDRESSES_MAX = 4;
    /// Maximum number of static routes in a DHCP lease.
    LEASE_ROUTES_MAX = 8;
    /// Maximum number of search domains in a DHCP lease.
    LEASE_DOMAINS_MAX = 4;
    /// Maximum length of a host or domain name in a DHCP lease, in bytes.
    LEASE_NAME_MAX = 64;
}
