//! The interface between the device table, its drivers, and their users.

use crate::virtio::protocol_error::ProtocolError;
use crate::virtio::queue::QueueView;
use crate::virtio::transport::{StartError, Transport};
use alloc::boxed::Box;
use rayos_base::console::Console;
use rayos_base::disk::Disk;
use rayos_base::display::Display;
use rayos_base::entropy::EntropySource;
use rayos_base::input::InputDevice;
use rayos_base::network_port::NetworkPort;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;

/// A driver lives as long as the kernel: its device may be reset, unplugged and replaced by
/// another of the same kind.
///
/// The device table calls `attach`; then `poll` at every tick and `prepare_sleep` at its end; `stop` when the device is
/// to be reset or is gone; `reclaim` once the device can no longer do DMA; and `attach` again for the next device.
pub trait Driver: Send {
    /// The driver's name in `device list`, such as `virtio-net`.
    fn name(&self) -> &'static str;

    /// The device's name, such as `eth0` or `disk0`; empty if it has none.
    fn label(&self) -> &'static str {
        ""
    }

    /// Starts a device that has just been reset.
    fn attach(&mut self, transport: Box<dyn Transport>, now: Instant) -> Result<(), StartError>;

    /// Handles events of the device. After a protocol error the device is reset.
    fn poll(&mut self, now: Instant, event: DeviceEvent) -> Result<(), ProtocolError>;

    /// Called before the loop sleeps: enables the interrupt for the next completion. Returns true if one is already
    /// pending, so the loop must not sleep.
    fn prepare_sleep(&mut self) -> Result<bool, ProtocolError> {
        Ok(false)
    }

    /// Extends the driver's timeouts by a pause of the machine.
    fn on_pause(&mut self, _pause: Pause) {}

    /// When to poll next if there is no event.
    fn next_deadline(&self) -> Option<Instant> {
        None
    }

    /// Stops using the device: no register access and no new requests after this.
    fn stop(&mut self);

    /// Reclaims all buffers, once the device can no longer do DMA.
    fn reclaim(&mut self);

    /// Calls `visit` for each queue.
    fn visit_queues(&self, visit: &mut dyn FnMut(&QueueView));

    fn network_port(&mut self) -> Option<&mut dyn NetworkPort> {
        None
    }

    fn disk(&mut self) -> Option<&mut dyn Disk> {
        None
    }

    fn console(&mut self) -> Option<&mut dyn Console> {
        None
    }

    fn agent_port(&mut self) -> Option<&mut dyn Console> {
        None
    }

    fn display(&mut self) -> Option<&mut dyn Display> {
        None
    }

    fn entropy(&mut self) -> Option<&mut dyn EntropySource> {
        None
    }

    fn input(&mut self) -> Option<&mut dyn InputDevice> {
        None
    }
}

/// The reason for a poll.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeviceEvent {
    /// The device has used buffers of a queue.
    pub has_used: bool,
    /// The device's configuration has changed.
    pub has_config_changed: bool,
}

/// A virtio device type with a driver.
pub struct VirtioKind {
    /// The device ID (virtio 1.2, 5).
    pub number: u16,
    /// The limit in `limits!` on the number of devices.
    pub limit: &'static str,
    /// Creates a driver without a device, given its instance number.
    pub make: fn(place: usize) -> Option<Box<dyn Driver>>,
}
