//! A reverse proxy: routing, load balancing and health checks.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod affinity;
pub mod algorithm;
pub mod backend;
mod breaker;
pub mod gateway;
pub mod group;
mod health;
pub mod pipe;
pub mod probe;
mod protocol;
pub mod proxy_protocol;
mod rate;
pub mod sessions;
pub mod settings;

limits! {
    /// Back ends of a load balancer.
    BACKENDS_MAX = 32;
    /// Clients of a load balancer that stay with their back end; the one that was silent longest makes room.
    STICKY_CLIENTS_MAX = 1024;
}
