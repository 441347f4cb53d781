//! A reverse proxy: routing, load balancing and health checks.
//!
//! A [`group::BackendGroup`] checks the health of equivalent back ends and chooses among them.
//! [`gateway::Gateway`] routes HTTP requests to such groups, and [`pipe`] relays plain byte streams. All I/O goes
//! through the caller's `Streams`.
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_proxy::group::{BackendGroup, BalancePolicy};
//! use rayos_socket::packet::Endpoint;
//!
//! let (seed, weight, client) = (1, 1, 42);
//! let mut group = BackendGroup::new(BalancePolicy::default(), seed);
//! for port in [8001, 8002] {
//!     group.add(Endpoint { address: [10, 0, 0, 2].into(), port }, weight).unwrap();
//! }
//! // The default is round robin.
//! let [first, second, third] = [(); 3].map(|()| group.choose(Instant::ZERO, client, &[]).unwrap());
//! assert!(first != second && first == third);
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod affinity;
pub mod backend;
mod breaker;
pub mod gateway;
pub mod group;
pub mod pipe;
pub mod probe;
pub mod proxy_protocol;
mod rate;
pub mod resources;
pub mod sessions;
pub mod settings;

limits! {
    /// Load balancers per node.
    BALANCERS_MAX = 32;
    /// The maximum number of back ends per load balancer.
    BACKENDS_MAX = 32;
    /// The maximum number of sticky clients per load balancer. The least recently seen is evicted.
    STICKY_CLIENTS_MAX = 1024;
}
