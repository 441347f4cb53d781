//! The stack's view of the NICs, and of the quotas for using them.

use rayos_base::network_port::NetworkPort;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;

/// The number of ports reserved for the node's NICs, which come first. The stack sees the gateway of network `n` as
/// port `NIC_COUNT + n`.
pub const NIC_COUNT: usize = 4;

/// Access to the NICs by index. An unplugged NIC is `None`.
pub trait Nics {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort>;
}

/// Checks a tenant's capabilities and charges its quota for each frame. A refused frame is dropped.
pub trait FrameAdmission {
    fn admit_received(&mut self, now: Instant, tenant: Tenant, frame: &[u8]) -> bool;

    fn admit_sent(&mut self, now: Instant, tenant: Tenant, frame: &[u8]) -> bool;

    /// Like `admit_sent`, for a scatter-gather frame to the remote `port`.
    fn admit_gathered(&mut self, now: Instant, tenant: Tenant, bytes: usize, port: u16) -> bool;
}
