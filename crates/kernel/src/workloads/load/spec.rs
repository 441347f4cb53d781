//! The parameters of a load: operation, rate and duration.

use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_socket::packet::Endpoint;

/// One hour.
pub const SECONDS_MAX: u64 = 3_600;
/// Maximum rate per second; higher than any current machine can reach.
pub const AMOUNT_MAX: u64 = 100_000_000_000;

/// Payload bytes of a datagram; fits an Ethernet frame with an IPv6 header.
pub const DATAGRAM_BYTES: usize = 1_400;
/// Bytes per read.
pub const READ_BYTES: usize = 4_096;
/// Bytes of display memory per allocation.
pub const GPU_BYTES: u64 = 1 << 20;
/// Bytes per console line.
pub const LINE_BYTES: usize = 80;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadSpec {
    pub tenant: Tenant,
    pub work: LoadKind,
    /// Bytes per second for network and disk, operations per second for the others.
    pub per_s: u64,
    pub duration: Duration,
}

/// The kind of operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoadKind {
    /// Sends datagrams from the tenant's interface.
    Network { to: Endpoint },
    /// Reads the disk sequentially, over and over.
    Block { disk: usize },
    /// Allocates display memory and keeps it until the load ends.
    Gpu,
    /// Generates key events that stay queued until the load ends.
    Input,
    /// Writes lines.
    Console,
}

impl LoadKind {
    /// In the order of the command's argument.
    pub const NAMES: [&'static str; 5] = ["network", "block", "gpu", "input", "console"];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Network { .. } => "network",
            Self::Block { .. } => "block",
            Self::Gpu => "gpu",
            Self::Input => "input",
            Self::Console => "console",
        }
    }

    /// The amount that one operation counts towards the rate.
    pub const fn cost(self) -> u64 {
        match self {
            Self::Network { .. } => DATAGRAM_BYTES as u64,
            Self::Block { .. } => READ_BYTES as u64,
            Self::Gpu | Self::Input | Self::Console => 1,
        }
    }
}
