//! DNS resolver: looks host names up (RFC 1034, 1035).

mod cache;
mod exchange;
mod host_lookup;
pub mod message;
mod name;
mod resolver;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub use host_lookup::HostLookup;
pub use message::{Question, Verdict};
pub use name::Name;
pub use resolver::{LookupId, Resolver};
pub use view::{Answer, CacheEntryView, DnsCounters, DnsView, Failure, Kind};
