//! Functions without a driver: stopping them, and the impact on the user.

use super::entry::{DeviceStatus, DevicesView, UnitView};
use super::platform::Platform;
use crate::ahci;
use crate::pci::bars;
use crate::pci::config::{ConfigSpace, SharedRegisters};
use crate::pci::function::{COMMAND_INTX_DISABLE, COMMAND_MASTER, PciFunction};
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::registers::Registers;

const AMAZON: u16 = 0x1d0f;
const GOOGLE: u16 = 0x1ae0;
const INTEL: u16 = 0x8086;

pub(crate) const RAID_REMEDY: &str =
    "Intel VMD or RST hides its disks; in the firmware, disable VMD or set the SATA mode to AHCI";

// The registers of an AHCI controller's ports.
const FIRST_PORT: usize = 0x100;
const PORT_BYTES: usize = 0x80;
const PORTS: usize = 32;

/// Stops the DMA and the interrupts of a storage or network controller that the firmware may have booted from.
///
/// Other functions are left alone: displays need DMA, and so do USB controllers for the firmware's PS/2 emulation.
pub(crate) fn quiesce(function: &PciFunction, config: &dyn ConfigSpace) {
    if function.is_storage_or_network() {
        function.update_command(config, COMMAND_INTX_DISABLE, COMMAND_MASTER);
    }
}

/// Describes the functionality lost without a driver; `None` if the device needs none or has nothing attached.
pub(crate) fn impact(
    function: &PciFunction,
    config: &dyn ConfigSpace,
    platform: &dyn Platform,
) -> Option<&'static str> {
    let has_empty_ports =
        || map_ahci(function, config, platform).is_some_and(|it| !has_sata_device(&*it));
    match (function.class, function.subclass) {
        // Every chipset has a SATA controller; it matters only if a disk is attached.
        (0x01, 0x06) if has_empty_ports() => None,
        (0x01, 0x04) if ahci::is_in_raid_mode(function) && has_empty_ports() => None,
        (0x01, 0x04) if function.vendor == INTEL => Some(RAID_REMEDY),
        (0x02, _) if function.vendor == AMAZON => Some(
            "Amazon ENA is not supported, so there is no network on EC2; use a host with virtio-net",
        ),
        (0x02, _) if function.vendor == GOOGLE => {
            Some("Google gVNIC is not supported; create the instance with nic-type=VIRTIO_NET")
        }
        (0x01, _) => Some("its disks cannot be used"),
        (0x02 | 0x0d, _) => Some("its network cannot be used"),
        (0x0c, 0x03) => Some("its USB devices cannot be used"),
        _ => None,
    }
}

/// Whether this is a SATA controller in RAID mode that has no disk, or that has taken over an NVMe disk.
pub(crate) fn may_hide_disks(
    function: &PciFunction,
    config: &dyn ConfigSpace,
    platform: &dyn Platform,
) -> bool {
    ahci::is_in_raid_mode(function)
        && map_ahci(function, config, platform)
            .is_some_and(|it| !has_sata_device(&*it) || has_remapped_nvme(&*it))
}

/// Maps the registers of an AHCI controller, up to those of its last port.
fn map_ahci(
    function: &PciFunction,
    config: &dyn ConfigSpace,
    platform: &dyn Platform,
) -> Option<SharedRegisters> {
    const REGISTERS_BAR: u8 = 5;
    let bars = bars::read_assigned(config, function);
    let bar = bars.iter().find(|bar| bar.index == REGISTERS_BAR)?;
    let bytes = bar.bytes.min((FIRST_PORT + PORTS * PORT_BYTES) as u64);
    platform.map(bar.start, bytes as usize).ok()
}

/// Whether any port detects a device (AHCI 1.3.1, 3.1.4 and 3.3.10). True if the registers cannot be read.
fn has_sata_device(registers: &dyn Registers) -> bool {
    const PORTS_IMPLEMENTED: usize = 0x0c;
    const PORT_STATUS: usize = 0x28;
    let ports = registers.read_u32(PORTS_IMPLEMENTED);
    let has_device = |port: usize| {
        let status = registers.read_u32(FIRST_PORT + port * PORT_BYTES + PORT_STATUS);
        matches!(status & 0xf, 1 | 3)
    };
    // The register reads as all ones if memory decoding is disabled.
    ports == u32::MAX || (0..PORTS).any(|port| ports & 1 << port != 0 && has_device(port))
}

/// Whether RST has removed an NVMe disk from the PCI bus, and moved its registers among those of the SATA controller.
fn has_remapped_nvme(registers: &dyn Registers) -> bool {
    const VENDOR_CAPABILITIES: usize = 0xa4;
    const REMAPPED_SLOTS: usize = 0x800;
    const FIRST_SLOT_CLASS: usize = 0x880;
    const SLOT_BYTES: usize = 0x80;
    const SLOTS: usize = 3;
    const NVME_CLASS: u32 = 0x01_0802;
    if registers.read_u32(VENDOR_CAPABILITIES) & 1 == 0 {
        return false;
    }

    let slots = registers.read_u32(REMAPPED_SLOTS);
    let class = |slot| registers.read_u32(FIRST_SLOT_CLASS + slot * SLOT_BYTES);
    (0..SLOTS).any(|slot| slots & 1 << slot != 0 && class(slot) == NVME_CLASS)
}

impl DevicesView {
    /// Explains why the machine may have a disk that is not listed, and what to do.
    ///
    /// Use it only if a disk is missing. Many boards have an eMMC controller without a chip, for example.
    pub fn missing_disk_remedy(&self) -> Option<String> {
        let present = || {
            self.devices
                .iter()
                .filter(|it| it.state != DeviceStatus::Gone)
        };
        if present().any(|it| it.vendor == INTEL && it.class.starts_with(&[0x01, 0x04])) {
            return Some(RAID_REMEDY.into());
        }
        if let Some(device) = present().find(|it| it.class[0] == 0x01 && it.needs_driver) {
            return Some(format!("{}: {}", device.description, device.reason));
        }

        let is_storage = |unit: &UnitView| {
            present().any(|it| it.class[0] == 0x01 && it.address.to_string() == unit.controller)
        };
        let mut failed = self
            .units
            .iter()
            .filter(|it| it.state == DeviceStatus::Failed);
        if let Some(unit) = failed.find(|it| is_storage(it)) {
            return Some(format!("{}: {}", unit.description, unit.reason));
        }

        let has_emmc = present().any(|it| it.class.starts_with(&[0x08, 0x05]));
        has_emmc.then(|| "eMMC and SD cards are not supported; add an NVMe or SATA disk".into())
    }
}
