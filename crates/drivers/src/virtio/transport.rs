//! The virtio transport: how a driver accesses its device on any bus.
//!
//! Device initialisation and feature negotiation (virtio 1.2, 3.1.1).

use alloc::boxed::Box;
use rayos_platform::memory::MemoryError;

/// Event index: each side names the index at which it wants to be notified.
pub(crate) const EVENT_INDEX: u64 = 1 << 29;
/// Virtio 1.x; legacy devices are not supported.
pub(crate) const VERSION_1: u64 = 1 << 32;
/// The device may be behind an IOMMU (6.1). Translation is off, so its addresses are still physical ones.
const ACCESS_PLATFORM: u64 = 1 << 33;
/// The device is hardware and needs the barriers for DMA. On x86 they are the same as those between cores.
const ORDER_PLATFORM: u64 = 1 << 36;

pub(crate) const LEGACY_ONLY: StartError =
    StartError::Lacks("virtio 1 support (it is legacy only); attach it with disable-modern=off");

pub(crate) const STATUS_ACKNOWLEDGE: u8 = 1;
pub(crate) const STATUS_DRIVER: u8 = 2;
pub(crate) const STATUS_DRIVER_OK: u8 = 4;
pub(crate) const STATUS_FEATURES_OK: u8 = 8;
pub(crate) const STATUS_NEEDS_RESET: u8 = 64;
/// The value read when the device is gone.
pub(crate) const STATUS_GONE: u8 = 0xff;

/// The addresses of the three parts of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueLayout {
    pub size: u16,
    pub descriptors: u64,
    pub available: u64,
    pub used: u64,
}

/// Access to the registers of a virtio device (virtio 1.2, 4.1.4). The methods never block.
pub trait Transport: Send {
    fn offered_features(&mut self) -> u64;
    fn accept_features(&mut self, features: u64);
    /// Reads the device status, which is `STATUS_GONE` if the device has been removed.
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
    /// Returns another handle to the device. It can notify the queues that have been set up so far.
    fn duplicate(&self) -> Box<dyn Transport>;
    /// The size of the device-specific configuration.
    fn config_bytes(&self) -> usize;
    /// Reads a byte of the configuration. Returns all ones if `offset` is out of range.
    fn config_u8(&mut self, offset: usize) -> u8;
    fn config_u16(&mut self, offset: usize) -> u16;
    fn config_u32(&mut self, offset: usize) -> u32;
    fn write_config_u32(&mut self, offset: usize, value: u32);
    /// Reads the counter that the device increments whenever its configuration changes.
    fn config_generation(&mut self) -> u8;
}

/// A transport that also lets the device table handle the device's interrupts.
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
    Memory(#[from] MemoryError),
    /// The limit on devices of this type is reached.
    #[error("too many devices of this type; see {0} in limits")]
    TooMany(&'static str),
    #[error("protocol error: {0}")]
    Protocol(#[from] ProtocolError),
    /// The device was removed.
    #[error("the device is gone")]
    Gone,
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
    invalid("config generation", TORN_READS_MAX as u64)
}

/// A protocol violation by a device. Every violation causes the device to be reset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolError {
    /// The used index moved backwards, or advanced past the number of available requests.
    #[error("queue {queue}: used index went from {last} to {index} with {in_flight} in flight")]
    UsedIndex {
        queue: u16,
        index: u16,
        last: u16,
        in_flight: u16,
    },
    /// A used element has a descriptor ID outside of the table.
    #[error("queue {queue}: used id {id} is out of range")]
    UsedId { queue: u16, id: u32 },
    /// A used element has a descriptor ID that is not in flight.
    #[error("queue {queue}: used id {id} was not in flight")]
    UsedIdle { queue: u16, id: u32 },
    /// The device claims to have written more than the buffer holds.
    #[error("queue {queue}: used length {bytes} exceeds the buffer of {offered}")]
    UsedLength {
        queue: u16,
        bytes: u32,
        offered: u32,
    },
    /// A field of the device's configuration or of a response has an invalid value.
    #[error("{name} is {value}")]
    Field { name: &'static str, value: u64 },
    /// An operation of the device timed out.
    #[error("{name} timed out")]
    Timeout { name: &'static str },
}

impl ProtocolError {
    /// The name of the invalid field.
    pub const fn field_name(&self) -> &'static str {
        match self {
            Self::UsedIndex { .. } => "used index",
            Self::UsedId { .. } | Self::UsedIdle { .. } => "used id",
            Self::UsedLength { .. } => "used length",
            Self::Field { name, .. } | Self::Timeout { name } => name,
        }
    }
}

/// Returns the error for a field to which the device gave an invalid value.
pub(crate) fn invalid<T, E: From<ProtocolError>>(
    name: &'static str,
    value: impl Into<u64>,
) -> Result<T, E> {
    let value = value.into();
    Err(ProtocolError::Field { name, value }.into())
}

/// Negotiates the features of a device that has just been reset.
///
/// Returns the agreed features: all of `required`, and those of `wanted` that the device supports. The caller then sets
/// up the queues and calls `set_driver_ok`.
pub(crate) fn negotiate(
    transport: &mut dyn Transport,
    wanted: u64,
    required: &[(u64, &'static str)],
) -> Result<u64, StartError> {
    match transport.status() {
        STATUS_GONE => return Err(StartError::Gone),
        0 => {}
        _ => return Err(StartError::ResetTimeout),
    }

    transport.set_status(STATUS_ACKNOWLEDGE);
    transport.set_status(STATUS_ACKNOWLEDGE | STATUS_DRIVER);

    let offered = transport.offered_features();
    if offered & VERSION_1 == 0 {
        return Err(LEGACY_ONLY);
    }
    let mut accepted = offered & (wanted | VERSION_1 | ACCESS_PLATFORM | ORDER_PLATFORM);
    for (feature, name) in required {
        if offered & feature == 0 {
            return Err(StartError::Lacks(name));
        }
        accepted |= feature;
    }

    transport.accept_features(accepted);
    transport.set_status(STATUS_ACKNOWLEDGE | STATUS_DRIVER | STATUS_FEATURES_OK);
    match transport.status() {
        STATUS_GONE => Err(StartError::Gone),
        status if status & STATUS_FEATURES_OK == 0 => Err(StartError::FeaturesRefused),
        _ => Ok(accepted),
    }
}

/// Tells the device that the driver is ready, which completes its initialisation.
pub(crate) fn set_driver_ok(transport: &mut dyn Transport) {
    transport
        .set_status(STATUS_ACKNOWLEDGE | STATUS_DRIVER | STATUS_FEATURES_OK | STATUS_DRIVER_OK);
}
