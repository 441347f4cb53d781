//! DNS resolver: looks host names up (RFC 1034, 1035).
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod cache;
mod exchange;
mod host_lookup;
pub mod message;
mod name;
mod resolver;
#[cfg(not(target_os = "none"))]
pub mod rig;
#[cfg(test)]
mod tests;
mod view;

pub use host_lookup::HostLookup;
pub use message::{DnsQuestion, DnsVerdict};
pub use name::DomainName;
pub use resolver::{LookupId, Resolver};
pub use view::{CacheEntryView, DnsAnswer, DnsCounters, DnsError, DnsRecordType, DnsView};
