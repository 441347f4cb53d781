//! The operations of tenants on devices.

use super::resource::DeviceClass;
use rayos_base::capability::Capability;
use rayos_base::disk::SECTOR_BYTES;

/// One operation on a device, on behalf of a tenant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Uses the bytes until `release`.
    GpuAllocate {
        bytes: u64,
    },
    /// Uses a queue entry until `release`.
    GpuRender,
    NetworkReceive {
        bytes: usize,
    },
    NetworkSend {
        bytes: usize,
    },
    /// Uses a request slot until `release`, as do `BlockWrite` and `BlockFlush`.
    BlockRead {
        sector: u64,
        sectors: u64,
    },
    BlockWrite {
        sector: u64,
        sectors: u64,
    },
    BlockFlush,
    /// Uses a queue entry until `release`.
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
    pub const fn device(self) -> DeviceClass {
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
    pub const fn bytes(self) -> u64 {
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
    pub const fn is_held(self) -> bool {
        !matches!(
            self,
            Self::NetworkReceive { .. } | Self::NetworkSend { .. } | Self::ConsoleWrite { .. }
        )
    }
}
