//! Virtio over MMIO (virtio 1.2, 4.2), as in Firecracker.

use super::transport::{InterruptTransport, QueueLayout, StartError, Transport};
use crate::pci::config::SharedRegisters;
use alloc::boxed::Box;

const MAGIC: usize = 0x00;
const VERSION: usize = 0x04;
const KIND: usize = 0x08;
const FEATURES: usize = 0x10;
const FEATURES_SELECT: usize = 0x14;
const ACCEPTED: usize = 0x20;
const ACCEPTED_SELECT: usize = 0x24;
const QUEUE_SELECT: usize = 0x30;
const QUEUE_SIZE_MAX: usize = 0x34;
const QUEUE_SIZE: usize = 0x38;
const QUEUE_READY: usize = 0x44;
const QUEUE_NOTIFY: usize = 0x50;
const INTERRUPT: usize = 0x60;
const INTERRUPT_ACK: usize = 0x64;
const STATUS: usize = 0x70;
const QUEUE_DESCRIPTORS: usize = 0x80;
const QUEUE_AVAILABLE: usize = 0x90;
const QUEUE_USED: usize = 0xa0;
const GENERATION: usize = 0xfc;
const CONFIG: usize = 0x100;

/// The number of queues to probe, since no register holds their count.
const QUEUES_PROBED: u16 = 64;

#[derive(Clone)]
pub(crate) struct MmioTransport {
    /// The virtio device ID.
    pub kind: u16,
    registers: SharedRegisters,
}

impl MmioTransport {
    /// Creates a transport for the device at these registers, if there is one.
    pub(crate) fn find(registers: SharedRegisters) -> Option<Self> {
        let is_virtio = registers.read_u32(MAGIC) == u32::from_le_bytes(*b"virt");
        let kind = registers.read_u32(KIND);
        (is_virtio && (1..64).contains(&kind)).then_some(Self {
            kind: kind as u16,
            registers,
        })
    }

    pub(crate) fn check_version(&self) -> Result<(), StartError> {
        match self.registers.read_u32(VERSION) {
            2 => Ok(()),
            _ => Err(StartError::Lacks(
                "virtio 1 support; set force-legacy=false",
            )),
        }
    }
}

impl InterruptTransport for MmioTransport {
    /// Reads and acknowledges interrupt causes until none is left. A pending cause would keep the line high and
    /// suppress the next edge.
    fn take_interrupt_cause(&self) -> u8 {
        let mut causes = 0;
        for _ in 0..3 {
            let cause = self.registers.read_u32(INTERRUPT);
            if cause == 0 {
                break;
            }
            self.registers.write_u32(INTERRUPT_ACK, cause);
            causes |= cause as u8;
        }
        causes
    }
}

impl Transport for MmioTransport {
    fn offered_features(&mut self) -> u64 {
        let half = |select: u32| {
            self.registers.write_u32(FEATURES_SELECT, select);
            u64::from(self.registers.read_u32(FEATURES))
        };
        half(0) | half(1) << 32
    }

    fn accept_features(&mut self, features: u64) {
        for (select, half) in [(0, features as u32), (1, (features >> 32) as u32)] {
            self.registers.write_u32(ACCEPTED_SELECT, select);
            self.registers.write_u32(ACCEPTED, half);
        }
    }

    fn status(&mut self) -> u8 {
        self.registers.read_u32(STATUS) as u8
    }

    fn set_status(&mut self, status: u8) {
        self.registers.write_u32(STATUS, status.into());
    }

    fn queues(&mut self) -> u16 {
        let missing = (0..QUEUES_PROBED).find(|queue| self.queue_size_max(*queue) == 0);
        missing.unwrap_or(QUEUES_PROBED)
    }

    fn queue_size_max(&mut self, queue: u16) -> u16 {
        self.registers.write_u32(QUEUE_SELECT, queue.into());
        self.registers.read_u32(QUEUE_SIZE_MAX) as u16
    }

    fn start_queue(&mut self, queue: u16, layout: &QueueLayout) -> Result<(), StartError> {
        let registers = &self.registers;
        registers.write_u32(QUEUE_SELECT, queue.into());
        registers.write_u32(QUEUE_SIZE, layout.size.into());
        registers.write_u64(QUEUE_DESCRIPTORS, layout.descriptors);
        registers.write_u64(QUEUE_AVAILABLE, layout.available);
        registers.write_u64(QUEUE_USED, layout.used);
        registers.write_u32(QUEUE_READY, 1);
        Ok(())
    }

    fn notify(&mut self, queue: u16) {
        self.registers.write_u32(QUEUE_NOTIFY, queue.into());
    }

    fn duplicate(&self) -> Box<dyn Transport> {
        Box::new(self.clone())
    }

    fn config_bytes(&self) -> usize {
        self.registers.bytes().saturating_sub(CONFIG)
    }

    fn config_u8(&mut self, offset: usize) -> u8 {
        self.registers.read_u8(CONFIG + offset)
    }

    fn config_u16(&mut self, offset: usize) -> u16 {
        self.registers.read_u16(CONFIG + offset)
    }

    fn config_u32(&mut self, offset: usize) -> u32 {
        self.registers.read_u32(CONFIG + offset)
    }

    fn write_config_u32(&mut self, offset: usize, value: u32) {
        self.registers.write_u32(CONFIG + offset, value);
    }

    fn config_generation(&mut self) -> u8 {
        self.registers.read_u32(GENERATION) as u8
    }
}
