//! Capacities of the DNS resolver.

limits! {
    /// Concurrent DNS lookups.
    DNS_LOOKUPS_MAX = 8;
    /// Cached DNS answers; those that expire first are dropped.
    DNS_CACHE_MAX = 64;
    /// Addresses kept from one DNS answer.
    DNS_ADDRESSES_MAX = 8;
    /// Bytes of a name, dots included (RFC 1035, 2.3.4).
    DNS_NAME_MAX = 253;
    /// Bytes of a DNS answer over TCP.
    DNS_MESSAGE_MAX = 4096;
}
