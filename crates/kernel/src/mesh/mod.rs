//! Load balancing over groups of equivalent back ends.
//!
//! `balancer` proxies byte streams and `gateway` proxies HTTP requests. They share back end groups (`group`), health
//! checks and selection algorithms (`algorithm`).

pub mod balancer;
pub mod gateway;
mod overview;
