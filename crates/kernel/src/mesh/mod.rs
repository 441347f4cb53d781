//! L5: who answers: groups of equal back ends, and the way to one of them.
//!
//! `balancer` passes connections on byte by byte, `gateway` HTTP requests one by one. Both share the back ends (`group`),
//! their checks, and the choosers (`algorithm`).

mod affinity;
mod algorithm;
mod backend;
pub mod balancer;
mod breaker;
pub mod gateway;
mod group;
mod health;
mod overview;
mod pipe;
mod probe;
mod protocol;
mod proxy_protocol;
mod rate;
mod sessions;
mod settings;

use crate::subsystem::options;

limits! {
    /// Back ends of a load balancer.
    BACKENDS_MAX = 32;
    /// Clients of a load balancer that stay with their back end; the one that was silent longest makes room.
    STICKY_CLIENTS_MAX = 1024;
}
