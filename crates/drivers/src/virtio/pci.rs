//! Virtio over PCI (virtio 1.2, 4.1): registers are located by capabilities.

use super::transport::{
    InterruptTransport, LEGACY_ONLY, QueueLayout, StartError, Transport, invalid,
};
use crate::pci::bars::Bars;
use crate::pci::config::SharedRegisters;
use crate::pci::function::{Capabilities, Capability, VENDOR};
use crate::pci::msi::MapFn;
use alloc::boxed::Box;
use rayos_base::fixed::Vec;

const COMMON: u8 = 1;
const NOTIFY: u8 = 2;
const INTERRUPT: u8 = 3;
const DEVICE: u8 = 4;

const COMMON_BYTES: u64 = 0x38;
/// The maximum number of bytes to map for each region. Real devices need less.
const REGION_BYTES_MAX: u64 = 1 << 20;

const FEATURES_SELECT: usize = 0x00;
const FEATURES: usize = 0x04;
const ACCEPTED_SELECT: usize = 0x08;
const ACCEPTED: usize = 0x0c;
const CONFIG_VECTOR: usize = 0x10;
const QUEUES: usize = 0x12;
const STATUS: usize = 0x14;
const GENERATION: usize = 0x15;
const QUEUE_SELECT: usize = 0x16;
const QUEUE_SIZE: usize = 0x18;
const QUEUE_VECTOR: usize = 0x1a;
const QUEUE_ENABLE: usize = 0x1c;
const QUEUE_NOTIFY: usize = 0x1e;
const QUEUE_DESCRIPTORS: usize = 0x20;
const QUEUE_AVAILABLE: usize = 0x28;
const QUEUE_USED: usize = 0x30;

/// MSI-X entries: one for configuration changes, one for all queues.
const CONFIG_MESSAGE: u16 = 0;
pub(crate) const QUEUES_MESSAGE: u16 = 1;
const NO_MESSAGE: u16 = 0xffff;

/// The maximum number of queues that any driver uses.
const QUEUES_MAX: usize = 16;

/// A handle to a virtio PCI device. The device table keeps a clone so that it can reset the device.
#[derive(Clone)]
pub struct PciTransport {
    common: SharedRegisters,
    notify: SharedRegisters,
    notify_multiplier: usize,
    interrupt: SharedRegisters,
    device: Option<SharedRegisters>,
    has_msix: bool,
    /// The queues that are set up, each with the offset of its register in `notify`.
    notify_offsets: Vec<(u16, usize), QUEUES_MAX>,
}

impl PciTransport {
    /// Locates and maps the registers.
    pub fn find(
        capabilities: &Capabilities,
        bars: &Bars,
        map: MapFn<'_>,
    ) -> Result<Self, StartError> {
        let find = |kind| find_capability(capabilities, kind);
        let mut region = |capability, min_bytes| region(bars, capability, min_bytes, map);
        let common = region(find(COMMON).ok_or(LEGACY_ONLY)?, COMMON_BYTES)?;
        let notify = find(NOTIFY).ok_or(StartError::Lacks("notification registers"))?;
        let interrupt = find(INTERRUPT).ok_or(StartError::Lacks("an interrupt register"))?;
        Ok(Self {
            common,
            notify: region(notify, 2)?,
            notify_multiplier: notify.words[3] as usize,
            interrupt: region(interrupt, 1)?,
            device: find(DEVICE).map(|it| region(it, 1)).transpose()?,
            has_msix: false,
            notify_offsets: Vec::new(),
        })
    }

    /// Sets whether the device signals interrupts through MSI-X.
    pub(crate) const fn set_msix(&mut self, has_msix: bool) {
        self.has_msix = has_msix;
    }
}

/// Returns the first complete virtio capability of type `kind`.
fn find_capability(capabilities: &Capabilities, kind: u8) -> Option<&Capability> {
    let min_length = if kind == NOTIFY { 20 } else { 16 };
    capabilities.iter().find(|capability| {
        let [length, found] = capability.head.to_le_bytes();
        capability.kind == VENDOR && found == kind && length >= min_length
    })
}

fn region(
    bars: &Bars,
    capability: &Capability,
    min_bytes: u64,
    map: MapFn<'_>,
) -> Result<SharedRegisters, StartError> {
    let [index, offset, length, _] = capability.words.map(u64::from);
    let Some(bar) = bars.iter().find(|bar| bar.index == index as u8) else {
        return invalid("capability's range", index as u8);
    };
    if bar.start == 0 {
        return Err(StartError::Lacks("an address from the firmware"));
    }
    let bytes = length.min(REGION_BYTES_MAX);
    if bytes < min_bytes || !offset.is_multiple_of(4) {
        return invalid("capability's length", length);
    }
    if offset.saturating_add(bytes) > bar.bytes {
        return invalid("capability's offset", offset);
    }
    Ok(map(bar.start + offset, bytes as usize)?)
}

impl InterruptTransport for PciTransport {
    fn take_interrupt_cause(&self) -> u8 {
        self.interrupt.read_u8(0)
    }
}

impl Transport for PciTransport {
    fn offered_features(&mut self) -> u64 {
        let half = |select: u32| {
            self.common.write_u32(FEATURES_SELECT, select);
            u64::from(self.common.read_u32(FEATURES))
        };
        half(0) | half(1) << 32
    }

    fn accept_features(&mut self, features: u64) {
        for select in [0, 1] {
            self.common.write_u32(ACCEPTED_SELECT, select);
            let half = (features >> (32 * select)) as u32;
            self.common.write_u32(ACCEPTED, half);
        }
    }

    fn status(&mut self) -> u8 {
        self.common.read_u8(STATUS)
    }

    fn set_status(&mut self, status: u8) {
        self.common.write_u8(STATUS, status);
        if status == 0 {
            self.notify_offsets.clear();
        }
    }

    fn queues(&mut self) -> u16 {
        self.common.read_u16(QUEUES)
    }

    fn queue_size_max(&mut self, queue: u16) -> u16 {
        self.common.write_u16(QUEUE_SELECT, queue);
        self.common.read_u16(QUEUE_SIZE)
    }

    fn start_queue(&mut self, queue: u16, layout: &QueueLayout) -> Result<(), StartError> {
        let common = self.common.clone();
        let message = self.message(QUEUES_MESSAGE);
        if self.notify_offsets.is_empty() {
            common.write_u16(CONFIG_VECTOR, self.message(CONFIG_MESSAGE));
        }
        common.write_u16(QUEUE_SELECT, queue);
        common.write_u16(QUEUE_SIZE, layout.size);
        common.write_u16(QUEUE_VECTOR, message);
        // The device returns NO_VECTOR if it cannot allocate the vector.
        if self.has_msix && common.read_u16(QUEUE_VECTOR) != message {
            return Err(StartError::Lacks("a free interrupt vector"));
        }
        common.write_u64(QUEUE_DESCRIPTORS, layout.descriptors);
        common.write_u64(QUEUE_AVAILABLE, layout.available);
        common.write_u64(QUEUE_USED, layout.used);
        let step = usize::from(common.read_u16(QUEUE_NOTIFY));
        let offset = step.saturating_mul(self.notify_multiplier);
        if offset.saturating_add(2) > self.notify.bytes() {
            return invalid("queue notify offset", step as u64);
        }
        self.notify_offsets.retain(|it| it.0 != queue);
        let pushed = self.notify_offsets.push((queue, offset));
        pushed.map_err(|_| StartError::NoQueue(queue))?;
        common.write_u16(QUEUE_ENABLE, 1);
        Ok(())
    }

    fn notify(&mut self, queue: u16) {
        if let Some((_, offset)) = self.notify_offsets.iter().find(|it| it.0 == queue) {
            self.notify.write_u16(*offset, queue);
        }
    }

    fn duplicate(&self) -> Box<dyn Transport> {
        Box::new(self.clone())
    }

    fn config_bytes(&self) -> usize {
        self.device.as_ref().map_or(0, |region| region.bytes())
    }

    fn config_u8(&mut self, offset: usize) -> u8 {
        let device = self.device.as_ref();
        device.map_or(u8::MAX, |region| region.read_u8(offset))
    }

    fn config_u16(&mut self, offset: usize) -> u16 {
        let device = self.device.as_ref();
        device.map_or(u16::MAX, |region| region.read_u16(offset))
    }

    fn config_u32(&mut self, offset: usize) -> u32 {
        let device = self.device.as_ref();
        device.map_or(u32::MAX, |region| region.read_u32(offset))
    }

    fn write_config_u32(&mut self, offset: usize, value: u32) {
        if let Some(device) = &self.device {
            device.write_u32(offset, value);
        }
    }

    fn config_generation(&mut self) -> u8 {
        self.common.read_u8(GENERATION)
    }
}

impl PciTransport {
    const fn message(&self, entry: u16) -> u16 {
        if self.has_msix { entry } else { NO_MESSAGE }
    }
}
