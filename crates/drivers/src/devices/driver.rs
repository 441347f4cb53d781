//! The interface between the device table, its drivers, and their users.

use super::entry::PortView;
use crate::controller::ControllerKind;
use crate::limits::{DISPLAYS_MAX, ENTROPY_SOURCES_MAX, VIRTIO_CONSOLES_MAX};
use crate::pci::function::PciFunction;
use crate::virtio::block::{self, BlockDriver};
use crate::virtio::console::{self, ConsoleDriver};
use crate::virtio::entropy::{self, EntropyDriver};
use crate::virtio::gpu::{self, GpuDriver};
use crate::virtio::input::{self, InputDriver};
use crate::virtio::network::{self, NetworkCard};
use crate::virtio::queue::QueueView;
use crate::virtio::transport::{ProtocolError, StartError, Transport};
use crate::{ahci, e1000, nvme, realtek, usb, virtio, vmxnet3};
use alloc::boxed::Box;
use rayos_base::console::Console;
use rayos_base::disk::Disk;
use rayos_base::display::Display;
use rayos_base::entropy::EntropySource;
use rayos_base::input::InputDevice;
use rayos_base::network_port::NetworkPort;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;

/// A device driver. It lives as long as the kernel, while its device may be reset, unplugged or replaced.
///
/// The device table first calls `attach`. In every tick it then calls `poll`, and `prepare_sleep` at the end. When the
/// device is removed or must be reset, the table calls `stop`, followed by `reclaim` once DMA is no longer possible. It
/// calls `attach` again for the next device.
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

    /// Enables the interrupt for the next completion before the loop sleeps. Returns true if a completion is already
    /// pending, in which case the loop must stay awake.
    fn prepare_sleep(&mut self) -> Result<bool, ProtocolError> {
        Ok(false)
    }

    /// Extends the driver's timeouts by the time for which the machine was paused.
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

    fn port_view(&self) -> Option<PortView> {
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
    /// The device's configuration has changed.
    pub has_config_changed: bool,
}

/// Describes a supported type of virtio device and its driver.
pub struct VirtioKind {
    /// The device ID (virtio 1.2, 5).
    pub number: u16,
    /// The name of the limit in `limits!` that caps the number of these devices.
    pub limit: &'static str,
    /// Creates the driver with the given instance number. A device is attached later.
    pub make: fn(place: usize) -> Option<Box<dyn Driver>>,
}

static CONTROLLERS: &[ControllerKind] = &[
    ahci::KIND,
    e1000::KIND,
    e1000::IGB,
    nvme::KIND,
    realtek::RTL8139,
    realtek::RTL8168,
    realtek::RTL8169,
    usb::KIND,
    virtio::scsi::KIND,
    vmxnet3::KIND,
];

pub(crate) fn controller_for(function: &PciFunction) -> Option<&'static ControllerKind> {
    CONTROLLERS.iter().find(|kind| (kind.matches)(function))
}

pub static VIRTIO_KINDS: &[VirtioKind] = &kinds::<false>();
/// The virtio device types used with `agent=on`.
pub static VIRTIO_KINDS_WITH_AGENT: &[VirtioKind] = &kinds::<true>();

const fn kinds<const HAS_AGENT: bool>() -> [VirtioKind; 6] {
    [
        VirtioKind {
            number: network::KIND,
            limit: "NETWORK_PORTS_MAX",
            make: |instance| NetworkCard::new(instance).map(boxed),
        },
        VirtioKind {
            number: block::KIND,
            limit: "DISKS_MAX",
            make: |instance| BlockDriver::new(instance).map(boxed),
        },
        VirtioKind {
            number: console::KIND,
            limit: "VIRTIO_CONSOLES_MAX",
            make: |instance| {
                (instance < VIRTIO_CONSOLES_MAX).then(|| boxed(ConsoleDriver::new(HAS_AGENT)))
            },
        },
        VirtioKind {
            number: entropy::KIND,
            limit: "ENTROPY_SOURCES_MAX",
            make: |instance| (instance < ENTROPY_SOURCES_MAX).then(|| boxed(EntropyDriver::new())),
        },
        VirtioKind {
            number: gpu::KIND,
            limit: "DISPLAYS_MAX",
            make: |instance| (instance < DISPLAYS_MAX).then(|| boxed(GpuDriver::new())),
        },
        VirtioKind {
            number: input::KIND,
            limit: "INPUT_DEVICES_MAX",
            make: |instance| InputDriver::new(instance).map(boxed),
        },
    ]
}

fn boxed<D: Driver + 'static>(driver: D) -> Box<dyn Driver> {
    Box::new(driver)
}
