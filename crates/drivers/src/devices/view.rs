//! A snapshot of the device table, for reports.

use crate::limits::{DEVICE_QUEUES_SHOWN_MAX, DEVICE_REASON_BYTES, PCI_FUNCTIONS_MAX};
use crate::pci::address::PciAddress;
use crate::virtio::queue::QueueView;
use alloc::string::String;
use rayos_base::fixed::{Text, Vec};
use rayos_base::time::Instant;

#[derive(Clone, Debug, Default)]
pub struct DevicesView {
    pub devices: Vec<DeviceView, PCI_FUNCTIONS_MAX>,
    pub units: alloc::vec::Vec<UnitView>,
    /// Functions that were not listed because the table was full.
    pub unlisted: u64,
    /// How configuration space is accessed, or why it is not available.
    pub access: &'static str,
}

impl DevicesView {
    /// Whether a device provides a feature that was reported missing at boot.
    pub fn provides(&self, feature: &str) -> bool {
        feature == "keyboard"
            && self
                .units
                .iter()
                .any(|it| (it.description, it.state) == ("USB keyboard", "driven"))
    }
}

pub type Reason = Text<DEVICE_REASON_BYTES>;

#[derive(Clone, Debug)]
pub struct DeviceView {
    pub address: PciAddress,
    pub vendor: u16,
    pub device: u16,
    /// Class, subclass, programming interface.
    pub class: [u8; 3],
    /// A description, such as `virtio disk`.
    pub description: &'static str,
    /// Empty without a driver.
    pub driver: &'static str,
    /// Such as `eth0` or `disk0`; empty if it has no name.
    pub label: &'static str,
    /// `driven`, `idle`, `starting`, `failed` or `gone`.
    pub state: &'static str,
    /// The reason for the state; may be empty.
    pub reason: Reason,
    /// Whether functionality is lost because no driver runs the device.
    pub needs_driver: bool,
    /// When the state last changed.
    pub since: Instant,
    /// `msi-x`, `message`, `intx`, `line` or `polled`; empty without a driver.
    pub interrupts: &'static str,
    /// The number of interrupts; unknown for INTx lines, which are shared.
    pub interrupts_count: Option<u64>,
    pub resets: u64,
    pub errors: u64,
    /// The field of the last protocol error; empty if there was none.
    pub last_error: &'static str,
    pub queues: Vec<QueueView, DEVICE_QUEUES_SHOWN_MAX>,
    /// From an NVMe controller's health log: how much of its life is used, or 100 after a critical warning.
    pub wear_percent: Option<u8>,
}

impl DeviceView {
    pub fn is_virtual_display(&self) -> bool {
        self.description == "virtio display"
    }
}

/// A device attached to a controller.
#[derive(Clone, Debug, Default)]
pub struct UnitView {
    pub controller: String,
    /// Such as `2`, or `2.1` behind a hub.
    pub port: String,
    /// Vendor and product of a USB device.
    pub id: Option<(u16, u16)>,
    pub description: &'static str,
    pub model: String,
    /// Such as `disk0`; empty if it has no name.
    pub label: &'static str,
    pub state: &'static str,
    pub errors: u64,
    pub reason: String,
}
