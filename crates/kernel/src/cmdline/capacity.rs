//! The limits that follow the machine's memory, and that `limit=` can set.
//!
//! Their constants in `limits!` are upper bounds. Limits of replicated state do not belong here, because all nodes must
//! agree on them.

use super::limits::{DOCKER_CONNECTIONS_MAX, ROUTED_CONNECTIONS_MAX, TLS_BYTES_MAX};
use core::ops::RangeInclusive;
use rayos_base::limits::TCP_CONNECTIONS_MAX;
use rayos_base::quantity::parse_size;
use rayos_diststore::S3_REQUESTS_MAX;
use rayos_firewall::FlowLimits;
use rayos_firewall::limits::{FLOWS_MAX, FLOWS_TENANT_MAX};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The memory that the kernel needs without any connection.
const RESERVED_BYTES: usize = 32 * MIB;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Capacity {
        TcpConnections => "TCP_CONNECTIONS_MAX",
        TlsBytes => "TLS_BYTES_MAX",
        Flows => "FLOWS_MAX",
        TenantFlows => "FLOWS_TENANT_MAX",
        RoutedConnections => "ROUTED_CONNECTIONS_MAX",
        S3Requests => "S3_REQUESTS_MAX",
        DockerConnections => "DOCKER_CONNECTIONS_MAX",
    }
}

impl Capacity {
    const fn range(self) -> RangeInclusive<usize> {
        match self {
            Self::TcpConnections => 256..=TCP_CONNECTIONS_MAX,
            Self::TlsBytes => MIB..=TLS_BYTES_MAX,
            Self::Flows => FlowLimits::MIN.total..=FLOWS_MAX,
            Self::TenantFlows => FlowLimits::MIN.per_tenant..=FLOWS_TENANT_MAX,
            Self::RoutedConnections => 8192..=ROUTED_CONNECTIONS_MAX,
            Self::S3Requests => 16..=S3_REQUESTS_MAX,
            Self::DockerConnections => 96..=DOCKER_CONNECTIONS_MAX,
        }
    }

    /// Settings are parsed without a heap, so the text cannot be formatted.
    const fn range_error(self) -> &'static str {
        match self {
            Self::TcpConnections => "must be from 256 to 49152",
            Self::TlsBytes => "must be from 1M to 4G",
            Self::Flows => "must be from 1024 to 64512",
            Self::TenantFlows => "must be from 128 to 16384",
            Self::RoutedConnections => "must be from 8192 to 65536",
            Self::S3Requests => "must be from 16 to 256",
            Self::DockerConnections => "must be from 96 to 512",
        }
    }

    fn default_for(self, memory: usize) -> usize {
        let usable = memory.saturating_sub(RESERVED_BYTES);
        match self {
            // Connections are allocated at boot, so large machines give them a smaller share.
            Self::TcpConnections => (usable / (64 * KIB)).min(16_384).max(usable / (256 * KIB)),
            Self::TlsBytes => usable / 16,
            Self::Flows => memory / (32 * KIB),
            Self::TenantFlows => memory / (4 * MIB),
            Self::RoutedConnections => memory / (64 * KIB),
            Self::S3Requests => memory / (32 * MIB),
            // A log viewer keeps two streams for each container, within its user's share.
            Self::DockerConnections => memory / (4 * MIB),
        }
    }

    /// Keeps a setting from taking the memory that the rest of the kernel needs.
    const fn affordable(self, memory: usize) -> usize {
        match self {
            Self::TcpConnections => memory.saturating_sub(2 * RESERVED_BYTES) / (24 * KIB),
            Self::Flows => memory / (8 * KIB),
            Self::TlsBytes => memory / 2,
            _ => usize::MAX,
        }
    }
}

/// The values of `limit=`.
#[derive(Clone, Default, Debug)]
pub struct CapacitySettings([Option<usize>; Capacity::ALL.len()]);

impl CapacitySettings {
    pub(super) fn set(&mut self, text: &str) -> Result<(), &'static str> {
        let (name, value) = text.split_once(':').ok_or("must be NAME:VALUE")?;
        let capacity =
            Capacity::parse(name).ok_or("no such limit, or it cannot be set; see limits")?;
        let value = parse_size(value)
            .map(|amount| amount as usize)
            .filter(|it| capacity.range().contains(it));
        self.0[capacity as usize] = Some(value.ok_or(capacity.range_error())?);
        Ok(())
    }

    pub fn value(&self, capacity: Capacity, memory_bytes: u64) -> usize {
        let memory = memory_bytes as usize;
        let (min, max) = capacity.range().into_inner();
        let default = capacity.default_for(memory).clamp(min, max);
        let affordable = capacity.affordable(memory).max(default);
        self.0[capacity as usize].map_or(default, |it| it.min(affordable))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_out_of_range_is_refused_with_the_range() {
        for capacity in Capacity::ALL {
            let result = CapacitySettings::default().set(&std::format!("{}:0", capacity.name()));
            let error = result.expect_err("no limit can be 0");
            let (min, max) = capacity.range().into_inner();
            assert!(
                error
                    .split(' ')
                    .filter_map(parse_size)
                    .eq([min as u64, max as u64]),
                "{error}"
            );
        }
    }

    #[test]
    fn a_value_can_have_the_suffix_k() {
        let mut settings = CapacitySettings::default();
        assert_eq!(settings.set("TCP_CONNECTIONS_MAX:1K"), Ok(()));
        assert_eq!(settings.value(Capacity::TcpConnections, 1 << 30), 1024);
    }
}
