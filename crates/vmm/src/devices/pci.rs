//! The PCI bus of a sandbox: virtio over PCI (virtio 1.2, 4.1) with MSI-X.
//!
//! With virtio-mmio, every interrupt costs two more VM exits, because the driver has to read the interrupt's cause and
//! acknowledge it. With MSI-X, the vector tells the cause. So the machines that run containers have their devices on a
//! PCI bus. Other machines keep virtio-mmio, because their BIOS has no support for PCI.
//!
//! The bus is as small as Linux permits. It has no bridge and no interrupt pins, and a function's only BAR cannot be
//! moved. Most registers in that BAR have a twin in virtio-mmio, and an access is simply passed on to the twin.
//!
//! The disk slots are the functions of devices 0 to 7. They exist even while they are empty, so that Linux never has
//! to scan the bus again. The other virtio devices follow, with one function each.

use super::virtio::{QUEUE_COUNT, register};
use super::{DEVICE_COUNT, DISK_SLOTS, DeviceIndex, VmDeviceKind, VmDevices};
use crate::apic::ApicMessage;
use crate::mmio::read_little_endian;
use core::ops::Range;
use serde::{Deserialize, Serialize};

/// The configuration spaces of bus 0 (PCI Express 4.0, 7.2.2), and the BARs. Each has one page for each function.
pub const ECAM: Range<u64> = 0xfe80_0000..0xfe90_0000;
pub const BARS: Range<u64> = 0xfe90_0000..0xfea0_0000;
const PAGE_BYTES: u64 = 0x1000;
const FUNCTIONS_PER_DEVICE: usize = 8;

/// Offsets in the configuration space.
const BAR_0: u64 = 0x10;
const MSIX_CAPABILITY: u64 = 0x40;
const MSIX_CONTROL: u64 = MSIX_CAPABILITY + 2;

/// Offsets in the BAR. The common configuration is at 0.
const CONFIG_VECTOR: u64 = 0x10;
const NUM_QUEUES: u64 = 0x12;
const QUEUE_SIZE: u64 = 0x18;
const QUEUE_VECTOR: u64 = 0x1a;
const ISR_STATUS: u64 = 0x80;
const NOTIFY: u64 = 0x90;
const DEVICE_CONFIG: Range<u64> = register::CONFIGURATION..0x200;
const MSIX_TABLE: Range<u64> = 0x800..0x800 + 16 * SOURCE_COUNT as u64;
/// The pending bit array. It always reads as 0, and Linux does not read it.
const MSIX_PBA: u64 = 0xc00;

/// An interrupt's *source* is the number of a queue, or this number for a change of the configuration.
pub(super) const CONFIG_SOURCE: usize = QUEUE_COUNT;
const SOURCE_COUNT: usize = QUEUE_COUNT + 1;
const NO_VECTOR: u16 = 0xffff;

const MSIX_ENABLE: u16 = 1 << 15;
const MSIX_FUNCTION_MASK: u16 = 1 << 14;
const VECTOR_MASKED: u32 = 1;

/// The MSI-X state of one function (PCI 3.0, 6.8.2).
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Msix {
    control: u16,
    /// Each entry has the two halves of the message's address, the message's data and the vector control.
    table: [[u32; 4]; SOURCE_COUNT],
    /// The entry that the driver has chosen for each source.
    vectors: [u16; SOURCE_COUNT],
    /// One bit for each source that has an interrupt to send.
    pending: u8,
}

impl Default for Msix {
    fn default() -> Self {
        Self {
            control: 0,
            table: [[0, 0, 0, VECTOR_MASKED]; SOURCE_COUNT],
            vectors: [NO_VECTOR; SOURCE_COUNT],
            pending: 0,
        }
    }
}

impl Msix {
    /// The state after a reset of the virtio device, which leaves the PCI function alone.
    pub(super) fn after_reset(self) -> Self {
        Self {
            control: self.control,
            table: self.table,
            ..Self::default()
        }
    }

    pub(super) const fn raise(&mut self, source: usize) {
        if self.vectors[source] != NO_VECTOR {
            self.pending |= 1 << source;
        }
    }

    /// Returns the next interrupt to send. An interrupt stays pending while its vector is masked.
    pub(super) fn take_message(&mut self) -> Option<ApicMessage> {
        if self.pending == 0 || self.control != MSIX_ENABLE {
            return None;
        }
        for (source, vector) in self.vectors.into_iter().enumerate() {
            if self.pending & 1 << source != 0
                && let Some(&[address, _, data, control]) = self.table.get(usize::from(vector))
                && control & VECTOR_MASKED == 0
            {
                self.pending &= !(1 << source);
                return Some(ApicMessage::from_msi(address, data));
            }
        }
        None
    }

    /// A driver reads the vector back, and takes `NO_VECTOR` as a refusal (virtio 1.2, 4.1.5.1.2).
    fn set_vector(&mut self, source: usize, vector: u16) {
        let exists = usize::from(vector) < self.table.len();
        self.vectors[source] = if exists { vector } else { NO_VECTOR };
    }

    fn table_word(&mut self, offset: u64) -> &mut u32 {
        &mut self.table.as_flattened_mut()[(offset - MSIX_TABLE.start) as usize / 4]
    }
}

/// Returns the virtio-mmio register that does the same as the register at `offset` in the BAR.
const fn mmio_twin(offset: u64) -> Option<u64> {
    Some(match offset {
        0x00 => register::DEVICE_FEATURES_SEL,
        0x04 => register::DEVICE_FEATURES,
        0x08 => register::DRIVER_FEATURES_SEL,
        0x0c => register::DRIVER_FEATURES,
        0x14 => register::STATUS,
        0x16 => register::QUEUE_SEL,
        QUEUE_SIZE => register::QUEUE_NUM,
        0x1c => register::QUEUE_READY,
        0x20 | 0x24 => register::QUEUE_DESC + offset % 8,
        0x28 | 0x2c => register::QUEUE_DRIVER + offset % 8,
        0x30 | 0x34 => register::QUEUE_DEVICE + offset % 8,
        NOTIFY => register::QUEUE_NOTIFY,
        _ if DEVICE_CONFIG.start <= offset && offset < DEVICE_CONFIG.end => offset,
        _ => return None,
    })
}

/// Splits an address in `ECAM` or `BARS` into the function's number on the bus and the offset in the function's page.
const fn split(address: u64) -> (u8, u64) {
    ((address / PAGE_BYTES) as u8, address % PAGE_BYTES)
}

impl VmDevices {
    /// Whether the machine has a PCI bus that `address` belongs to.
    pub(crate) fn is_pci_address(&self, address: u64) -> bool {
        self.has_pci() && (ECAM.start..BARS.end).contains(&address)
    }

    fn device_at(&self, function: u8) -> Option<DeviceIndex> {
        let Some(number) = usize::from(function).checked_sub(DISK_SLOTS) else {
            return Some(DeviceIndex::Slot(function.into()));
        };
        let index = number / FUNCTIONS_PER_DEVICE;
        let exists = number % FUNCTIONS_PER_DEVICE == 0
            && index < DEVICE_COUNT
            && self.transports[index].device_id != 0;
        exists.then(|| DeviceIndex::Fixed(VmDeviceKind::ALL[index]))
    }

    pub fn read_pci(&mut self, address: u64) -> u64 {
        let (function, offset) = split(address);
        let Some(device) = self.device_at(function) else {
            return u64::MAX;
        };
        if ECAM.contains(&address) {
            let space = self.config_space(function, device);
            return read_little_endian(space.get(offset as usize..).unwrap_or_default());
        }

        let Some(transport) = self.transport_at(device) else {
            return 0;
        };
        let queue = transport.selected_queue();
        match offset {
            NUM_QUEUES => QUEUE_COUNT as u64,
            QUEUE_SIZE => transport.read(register::QUEUE_NUM_MAX).into(),
            CONFIG_VECTOR => transport.msix.vectors[CONFIG_SOURCE].into(),
            QUEUE_VECTOR => queue
                .map_or(NO_VECTOR, |it| transport.msix.vectors[it])
                .into(),
            _ if MSIX_TABLE.contains(&offset) => (*transport.msix.table_word(offset)).into(),
            _ => mmio_twin(offset).map_or(0, |twin| self.read_register(device, twin)),
        }
    }

    pub fn write_pci(&mut self, address: u64, value: u32) {
        let (function, offset) = split(address);
        let Some(device) = self.device_at(function) else {
            return;
        };
        let is_config = ECAM.contains(&address);
        if is_config && offset == BAR_0 {
            // Linux writes all ones to learn the BAR's size, and then writes the address back.
            self.sized_function = (value == u32::MAX).then_some(function);
            return;
        }

        let Some(transport) = self.transport_at(device) else {
            return;
        };
        let queue = transport.selected_queue();
        let msix = &mut transport.msix;
        match offset {
            MSIX_CONTROL if is_config => {
                msix.control = value as u16 & (MSIX_ENABLE | MSIX_FUNCTION_MASK);
            }
            _ if is_config => {}
            CONFIG_VECTOR => msix.set_vector(CONFIG_SOURCE, value as u16),
            QUEUE_VECTOR => {
                if let Some(queue) = queue {
                    msix.set_vector(queue, value as u16);
                }
            }
            _ if MSIX_TABLE.contains(&offset) => *msix.table_word(offset) = value,
            _ => {
                if let Some(twin) = mmio_twin(offset) {
                    self.write_register(device, twin, value);
                }
            }
        }
    }

    /// Builds a function's header (PCI 3.0, 6.1) and its capabilities.
    fn config_space(&mut self, function: u8, device: DeviceIndex) -> [u8; 256] {
        const VENDOR: u32 = 0x1af4;
        /// Virtio's device ID is added to this.
        const FIRST_DEVICE_ID: u32 = 0x1040;
        /// Memory space and bus mastering are always on, and the interrupt pin is off. There is a capability list.
        const COMMAND_AND_STATUS: u32 = 0x0010_0406;
        /// Revision 1 of an "other system peripheral".
        const REVISION_AND_CLASS: u32 = 0x0880_0001;
        const MULTI_FUNCTION: u32 = 0x80 << 16;
        const CAPABILITY_BYTES: u32 = 0x14;
        const MSIX_ID: u32 = 0x11;
        const VENDOR_SPECIFIC_ID: u32 = 0x09;

        let (kind, header_type) = match device {
            DeviceIndex::Fixed(kind) => (kind, 0),
            DeviceIndex::Slot(_) => (VmDeviceKind::Disk, MULTI_FUNCTION),
        };
        let ids = (FIRST_DEVICE_ID + kind.id_and_features().0) << 16 | VENDOR;
        let bar = if self.sized_function == Some(function) {
            PAGE_BYTES.wrapping_neg()
        } else {
            BARS.start + u64::from(function) * PAGE_BYTES
        };

        let mut space = [0; 256];
        let mut put = |at: u32, words: &[u32]| {
            for (bytes, word) in space[at as usize..].chunks_mut(4).zip(words) {
                bytes.copy_from_slice(&word.to_le_bytes());
            }
        };
        put(
            0,
            &[ids, COMMAND_AND_STATUS, REVISION_AND_CLASS, header_type],
        );
        put(BAR_0 as u32, &[bar as u32]);
        put(0x2c, &[ids]);
        put(0x34, &[MSIX_CAPABILITY as u32]);

        let mut at = MSIX_CAPABILITY as u32;
        let control = self.transport_at(device).map_or(0, |it| it.msix.control);
        let control = u32::from(control) | (SOURCE_COUNT as u32 - 1);
        let header = control << 16 | (at + CAPABILITY_BYTES) << 8 | MSIX_ID;
        put(at, &[header, MSIX_TABLE.start as u32, MSIX_PBA as u32]);

        // Virtio's capabilities of the types 1 to 4 say where its structures are in the BAR (virtio 1.2, 4.1.4). The
        // notification's multiplier is 0, so all queues share one address.
        let structures = [
            0..0x38,
            NOTIFY..NOTIFY + 4,
            ISR_STATUS..ISR_STATUS + 1,
            DEVICE_CONFIG,
        ];
        for (kind, place) in (1..).zip(structures) {
            at += CAPABILITY_BYTES;
            let next = if kind < 4 { at + CAPABILITY_BYTES } else { 0 };
            let header = kind << 24 | CAPABILITY_BYTES << 16 | next << 8 | VENDOR_SPECIFIC_ID;
            let length = place.end - place.start;
            put(at, &[header, 0, place.start as u32, length as u32]);
        }
        space
    }

    /// Returns the next interrupt that a function has to send.
    pub fn take_msi(&mut self) -> Option<ApicMessage> {
        let slots = self.slots.values_mut().map(|it| &mut it.transport);
        let mut transports = self.transports.iter_mut().chain(slots);
        transports.find_map(|it| it.msix.take_message())
    }
}
