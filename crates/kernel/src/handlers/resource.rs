//! The operations of tenants on devices, and their quotas.

use crate::handlers::limits::{
    BLOCK_TENANT_BYTES, BLOCK_TENANT_READS_PER_S, BLOCK_TENANT_REQUESTS_MAX,
    BLOCK_TENANT_WRITES_PER_S, GPU_TENANT_BYTES, GPU_TENANT_COMMANDS_MAX,
    NETWORK_TENANT_BYTES_PER_S,
};
use rayos_base::capability::Capability;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_base::token_bucket::TokenBucket;
use rayos_drivers::limits::INPUT_TENANT_EVENTS_MAX;

named_enum! {
    /// A class of devices with separate counters.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DeviceClass {
        Gpu => "gpu",
        Network => "network",
        Block => "block",
        Input => "input",
        Console => "console",
    }
}

impl DeviceClass {
    pub(super) const fn index(self) -> usize {
        self as usize
    }
}

named_enum! {
    /// A resource that is limited by a quota.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Resource {
        /// Bytes of display memory.
        GpuMemory => "gpu-memory",
        /// Pending GPU commands.
        GpuQueue => "gpu-queue",
        /// Received bytes per second.
        NetworkIn => "network-in",
        /// Sent bytes per second.
        NetworkOut => "network-out",
        /// Addressable bytes of a disk.
        BlockSpace => "block-space",
        /// Reads per second.
        BlockReads => "block-reads",
        /// Writes per second.
        BlockWrites => "block-writes",
        /// Pending disk requests.
        BlockRequests => "block-requests",
        /// Pending input events.
        InputQueue => "input-queue",
    }
}

/// How a quota is enforced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuotaKind {
    /// Limits the amount that a tenant holds at one time.
    Held,
    /// Limits the amount that a tenant uses per second.
    Rate,
    /// Limits a value in each request, such as the disk offset. Nothing is consumed.
    Bound,
}

impl Resource {
    pub const fn kind(self) -> QuotaKind {
        match self {
            Self::GpuMemory | Self::GpuQueue | Self::BlockRequests | Self::InputQueue => {
                QuotaKind::Held
            }
            Self::NetworkIn | Self::NetworkOut | Self::BlockReads | Self::BlockWrites => {
                QuotaKind::Rate
            }
            Self::BlockSpace => QuotaKind::Bound,
        }
    }

    /// The unit of the limit.
    pub const fn unit(self) -> &'static str {
        match self {
            Self::GpuMemory | Self::BlockSpace => "bytes",
            Self::NetworkIn | Self::NetworkOut => "bytes/s",
            Self::BlockReads => "reads/s",
            Self::BlockWrites => "writes/s",
            Self::GpuQueue => "commands",
            Self::BlockRequests => "requests",
            Self::InputQueue => "events",
        }
    }

    /// Returns the tenant's default limit, or `None` for the kernel, which is unlimited.
    pub fn default_limit(self, tenant: Tenant) -> Option<u64> {
        let limit = match self {
            Self::GpuMemory => GPU_TENANT_BYTES,
            Self::GpuQueue => GPU_TENANT_COMMANDS_MAX,
            Self::NetworkIn | Self::NetworkOut => NETWORK_TENANT_BYTES_PER_S,
            Self::BlockSpace => BLOCK_TENANT_BYTES,
            Self::BlockReads => BLOCK_TENANT_READS_PER_S,
            Self::BlockWrites => BLOCK_TENANT_WRITES_PER_S,
            Self::BlockRequests => BLOCK_TENANT_REQUESTS_MAX,
            Self::InputQueue => INPUT_TENANT_EVENTS_MAX,
        };
        (tenant != Tenant::KERNEL).then_some(limit as u64)
    }

    /// A token bucket for `limit` per second with a short burst.
    pub(super) fn bucket(self, limit: u64) -> TokenBucket {
        let min_burst = match self {
            // With segmentation offload one frame has up to 64 KiB.
            Self::NetworkIn | Self::NetworkOut => NETWORK_BURST_BYTES_MIN,
            _ => 1,
        };
        let share = u128::from(limit) * u128::from(BURST.as_millis()) / 1_000;
        let share = u64::try_from(share).unwrap_or(u64::MAX);
        TokenBucket::new(limit, share.max(min_burst))
    }

    pub(super) const fn index(self) -> usize {
        self as usize
    }
}

/// The time for which unused rate accumulates. An idle tenant may spend the accumulated amount in one burst.
const BURST: Duration = Duration::from_millis(20);

/// The minimum burst size for network traffic, which fits two frames of maximum length.
const NETWORK_BURST_BYTES_MIN: u64 = 128 * 1024;

/// One operation on a device, on behalf of a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Allocates display memory. The bytes stay charged until `release`.
    GpuAllocate {
        bytes: u64,
    },
    /// Submits a GPU command, which holds a queue entry until `release`.
    GpuRender,
    NetworkReceive {
        bytes: usize,
    },
    NetworkSend {
        bytes: usize,
    },
    /// Reads from a disk. Like `BlockWrite` and `BlockFlush`, it holds a request slot until `release`.
    BlockRead {
        sector: u64,
        sectors: u64,
    },
    BlockWrite {
        sector: u64,
        sectors: u64,
    },
    BlockFlush,
    /// Queues an input event, which holds a queue entry until `release`.
    Input(InputKind),
    ConsoleWrite {
        bytes: usize,
    },
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum InputKind {
        Key => "key",
        Mouse => "mouse",
        Touch => "touch",
    }
}

impl Operation {
    pub const fn device_class(self) -> DeviceClass {
        match self {
            Self::GpuAllocate { .. } | Self::GpuRender => DeviceClass::Gpu,
            Self::NetworkReceive { .. } | Self::NetworkSend { .. } => DeviceClass::Network,
            Self::BlockRead { .. } | Self::BlockWrite { .. } | Self::BlockFlush => {
                DeviceClass::Block
            }
            Self::Input(_) => DeviceClass::Input,
            Self::ConsoleWrite { .. } => DeviceClass::Console,
        }
    }

    /// The required capability.
    pub const fn capability(self) -> Capability {
        match self {
            Self::GpuAllocate { .. } | Self::GpuRender => Capability::Gpu,
            Self::NetworkReceive { .. } | Self::NetworkSend { .. } => Capability::Net,
            Self::BlockRead { .. } => Capability::DiskRead,
            Self::BlockWrite { .. } | Self::BlockFlush => Capability::DiskWrite,
            Self::Input(_) => Capability::Input,
            Self::ConsoleWrite { .. } => Capability::ConsoleWrite,
        }
    }

    /// The number of bytes transferred.
    pub const fn byte_count(self) -> u64 {
        match self {
            Self::GpuAllocate { bytes } => bytes,
            Self::NetworkReceive { bytes }
            | Self::NetworkSend { bytes }
            | Self::ConsoleWrite { bytes } => bytes as u64,
            Self::BlockRead { sectors, .. } | Self::BlockWrite { sectors, .. } => {
                sectors.saturating_mul(SECTOR_BYTES as u64)
            }
            Self::GpuRender | Self::BlockFlush | Self::Input(_) => 0,
        }
    }

    /// Whether the operation holds resources until `release`.
    pub const fn needs_release(self) -> bool {
        !matches!(
            self,
            Self::NetworkReceive { .. } | Self::NetworkSend { .. } | Self::ConsoleWrite { .. }
        )
    }
}
