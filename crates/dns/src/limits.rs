//! Capacities of the DNS resolver.

limits! {
    /// Maximum number of concurrent DNS lookups.
    DNS_LOOKUPS_MAX = 8;
    /// Maximum number of cached DNS answers. A full cache drops the answer that expires soonest.
    DNS_CACHE_MAX = 64;
    /// Maximum number of addresses kept from one DNS answer.
    DNS_ADDRESSES_MAX = 8;
    /// Maximum length of a domain name in bytes, including dots (RFC 1035, 2.3.4).
    DNS_NAME_MAX = 253;
    /// Maximum size of a DNS reply over TCP, in bytes.
    DNS_MESSAGE_MAX = 4096;
}
