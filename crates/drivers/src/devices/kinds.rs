//! The device types that have a driver.

use super::driver::{Driver, VirtioKind};
use crate::controller::ControllerKind;
use crate::limits::{DISPLAYS_MAX, ENTROPY_SOURCES_MAX, VIRTIO_CONSOLES_MAX};
use crate::pci::function::PciFunction;
use crate::virtio::block::{self, BlockDriver};
use crate::virtio::console::{self, ConsoleDriver};
use crate::virtio::entropy::{self, EntropyDriver};
use crate::virtio::gpu::{self, GpuDriver};
use crate::virtio::input::{self, InputDriver};
use crate::virtio::network::{self, NetworkCard};
use crate::{ahci, e1000, nvme, realtek, usb, virtio, vmxnet3};
use alloc::boxed::Box;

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

pub static KINDS: &[VirtioKind] = &kinds::<false>();
/// The virtio device types used with `agent=on`.
pub static KINDS_WITH_AGENT: &[VirtioKind] = &kinds::<true>();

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
