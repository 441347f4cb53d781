//! The virtio transport: how a driver accesses its device on any bus.

use super::protocol_error::ProtocolError;
use alloc::boxed::Box;
use rayos_platform::memory::MemoryError;

/// The addresses of the three parts of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueLayout {
    pub size: u16,
    pub descriptors: u64,
    pub available: u64,
    pub used: u64,
}

/// The registers of a virtio device (virtio 1.2, 4.1.4). No call waits.
pub trait Transport: Send {
    /// The device ID: 1 is a network card, 2 a disk.
    fn kind(&self) -> u16;
    fn offered_features(&mut self) -> u64;
    fn accept_features(&mut self, features: u64);
    /// `STATUS_GONE` if the device is gone.
    fn status(&mut self) -> u8;
    fn set_status(&mut self, status: u8);
    /// The number of queues.
    fn queues(&mut self) -> u16;
    /// The largest supported size of a queue; 0 if it does not exist.
    fn queue_size_max(&mut self, queue: u16) -> u16;
    /// Sets up a queue and its interrupt.
    fn start_queue(&mut self, queue: u16, layout: &QueueLayout) -> Result<(), StartError>;
    /// Notifies the device about a queue, which must have been set up.
    fn notify(&mut self, queue: u16);
    /// Another handle, which can notify the queues that are set up by now.
    fn duplicate(&self) -> Box<dyn Transport>;
    /// The size of the device-specific configuration.
    fn config_bytes(&self) -> usize;
    /// Reads a byte of the configuration; all ones beyond its end.
    fn config_u8(&mut self, offset: usize) -> u8;
    fn config_u16(&mut self, offset: usize) -> u16;
    fn config_u32(&mut self, offset: usize) -> u32;
    fn write_config_u32(&mut self, offset: usize, value: u32);
    /// Incremented whenever the configuration changes.
    fn config_generation(&mut self) -> u8;
}

/// A transport with the interrupt access that the device table needs.
pub(crate) trait InterruptTransport: Transport {
    /// Reads and acknowledges the interrupt status: bit 0 for a queue, bit 1 for the
    /// configuration.
    fn take_interrupt_cause(&self) -> u8;
}

/// Why a device could not be started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StartError {
    /// The device lacks something that its driver needs.
    #[error("the device lacks {0}")]
    Lacks(&'static str),
    /// The device rejected the negotiated features.
    #[error("feature negotiation failed")]
    FeaturesRefused,
    /// The device did not complete its reset.
    #[error("the device does not complete its reset")]
    ResetTimeout,
    /// A required queue is missing.
    #[error("the device has no queue {0}")]
    NoQueue(u16),
    #[error("{0}")]
    Memory(MemoryError),
    /// The limit on devices of this type is reached.
    #[error("too many devices of this type; see {0} in limits")]
    TooMany(&'static str),
    #[error("protocol error: {0}")]
    Protocol(#[from] ProtocolError),
    /// The device was removed.
    #[error("the device is gone")]
    Gone,
}

impl From<MemoryError> for StartError {
    fn from(error: MemoryError) -> Self {
        Self::Memory(error)
    }
}

/// Number of inconsistent configuration reads after which a protocol error is reported.
const TORN_READS_MAX: usize = 8;

/// Reads several fields of the configuration consistently (2.5.1).
pub(crate) fn read_config<T>(
    transport: &mut dyn Transport,
    mut read: impl FnMut(&mut dyn Transport) -> T,
) -> Result<T, ProtocolError> {
    for _ in 0..TORN_READS_MAX {
        let before = transport.config_generation();
        let value = read(transport);
        if transport.config_generation() == before {
            return Ok(value);
        }
    }
    Err(ProtocolError::Field {
        name: "config generation",
        value: TORN_READS_MAX as u64,
    })
}
