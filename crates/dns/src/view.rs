//! Public types of the resolver.

use crate::limits::DNS_ADDRESSES_MAX;
use crate::message::DomainName;
use core::fmt;
use core::net::IpAddr;
use rayos_base::fixed::Vec;
use rayos_base::time::Duration;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DnsRecordType {
        A => "a",
        Aaaa => "aaaa",
    }
}

impl DnsRecordType {
    /// The number of the record type (RFC 1035, RFC 3596).
    pub const fn number(self) -> u16 {
        match self {
            Self::A => 1,
            Self::Aaaa => 28,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DnsAnswer {
    /// The canonical name, after following all aliases.
    pub name: DomainName,
    pub addresses: Vec<IpAddr, DNS_ADDRESSES_MAX>,
    /// Number of addresses that did not fit in `addresses`.
    pub omitted: usize,
    pub ttl: Duration,
    /// The server that answered; `None` for locally resolved names.
    pub server: Option<IpAddr>,
    /// Duration of the lookup; zero for a cached answer.
    pub took: Duration,
    pub is_cached: bool,
}

/// Why a lookup failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DnsError {
    NoServer,
    /// The name does not exist.
    NoSuchName,
    /// The name exists, but has no address of the requested type.
    NoAddress,
    /// Every server refused or failed.
    ServersFailed,
    TimedOut,
    /// The alias chain is too long or loops.
    TooManyAliases,
    /// The limit on concurrent lookups is reached.
    Full,
}

impl fmt::Display for DnsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl DnsError {
    pub const fn message(self) -> &'static str {
        match self {
            Self::NoServer => {
                "no name server is configured; see dhcp status, or boot with dns=ADDRESS"
            }
            Self::NoSuchName => "the name does not exist",
            Self::NoAddress => "the name has no address of this kind",
            Self::ServersFailed => "the name servers refused or failed; see net names",
            Self::TimedOut => "the name servers did not answer; see net names",
            Self::TooManyAliases => "too many aliases",
            Self::Full => "too many lookups are running; try again",
        }
    }
}

counters! {
    /// Counters of DNS lookups, queries and invalid replies.
    #[derive(Copy)]
    pub struct DnsCounters: "dns" {
        /// Names that were looked up.
        lookups,
        /// Lookups that the cache answered.
        cache_hits,
        /// Lookups that a server answered.
        answered,
        /// Lookups that failed.
        failed,
        /// Queries sent to name servers.
        queries_sent,
        /// Queries that were retried.
        retries,
        /// Queries sent over TCP.
        by_tcp,
        /// Replies from an address that was not queried.
        wrong_sender,
        /// Replies whose ID does not match the query.
        wrong_id,
        /// Replies whose question section does not match the query.
        wrong_question,
        /// Malformed replies, such as incomplete messages or names with pointer loops.
        malformed,
    }
}

/// One cached answer.
#[derive(Clone, Copy, Debug)]
pub struct CacheEntryView<'a> {
    pub name: &'a DomainName,
    pub kind: DnsRecordType,
    /// The cached address, or `None` for a negative answer.
    pub address: Option<IpAddr>,
    pub ttl: Duration,
}
