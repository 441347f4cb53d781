//! Load balancing over groups of equivalent back ends.
//!
//! `balancer` proxies TCP and UDP, and `gateway` runs the HTTP gateway of `rayos_proxy`. Both use that crate's back end
//! groups, health checks and selection algorithms.

pub(crate) mod balancer;
pub(crate) mod gateway;
mod overview;
