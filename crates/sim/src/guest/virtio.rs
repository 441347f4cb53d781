//! The driver's side of virtio over PCI, with split virtqueues (virtio 1.2, 2.7 and 4.1).
//!
//! The devices complete the requests of a queue in order. So request `n` always has the descriptors and the buffer of
//! slot `n % SLOTS`, and a queue needs no free list.

use super::vcpu::{Cpu, DEVICE_VECTOR, Instruction, QUEUES_ADDRESS};
use rayos_vmm::devices::pci::{BARS, ECAM};
use rayos_vmm::devices::{DISK_SLOTS, VmDeviceKind};
use serde::{Deserialize, Serialize};

const SLOTS: u16 = 8;
/// A request has at most two descriptors.
const QUEUE_SIZE: u16 = 2 * SLOTS;
pub(super) const BUFFER_BYTES: usize = 5 << 10;
/// The parts of a queue's memory, and its size.
const AVAILABLE_OFFSET: u64 = 0x100;
const USED_OFFSET: u64 = 0x200;
const BUFFERS_OFFSET: u64 = 0x1000;
const QUEUE_BYTES: u64 = 64 << 10;
const QUEUES_PER_DEVICE: u64 = 3;

/// The registers in a function's BAR, and in its configuration space.
const DRIVER_FEATURE: u64 = 0x0c;
const DEVICE_STATUS: u64 = 0x14;
const QUEUE_SELECT: u64 = 0x16;
const QUEUE_NUM: u64 = 0x18;
const QUEUE_MSIX_VECTOR: u64 = 0x1a;
const QUEUE_ENABLE: u64 = 0x1c;
const QUEUE_DESC: u64 = 0x20;
const QUEUE_DRIVER: u64 = 0x28;
const QUEUE_DEVICE: u64 = 0x30;
const NOTIFY: u64 = 0x90;
const MSIX_DATA: u64 = 0x808;
const MSIX_VECTOR_CONTROL: u64 = 0x80c;
const MSIX_MESSAGE_CONTROL: u64 = 0x42;
const FUNCTION_BYTES: u64 = 0x1000;

const MSIX_ENABLE: u32 = 1 << 15;
/// `ACKNOWLEDGE`, `DRIVER`, `DRIVER_OK` and `FEATURES_OK`.
const STATUS_LIVE: u32 = 0xf;
const DESCRIPTOR_NEXT: u16 = 1;
const DESCRIPTOR_WRITE: u16 = 2;

/// A function on the PCI bus. The disk slots come first.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Device(u64);

impl Device {
    pub const fn in_slot(slot: usize) -> Self {
        Self(slot as u64)
    }

    pub const fn fixed(kind: VmDeviceKind) -> Self {
        Self((DISK_SLOTS + 8 * kind as usize) as u64)
    }

    fn write(self, cpu: &mut Cpu, register: u64, value: u32) {
        let address = BARS.start + self.0 * FUNCTION_BYTES + register;
        cpu.execute(Instruction::WriteDevice(address, value));
    }

    pub fn reset(self, cpu: &mut Cpu) {
        self.write(cpu, DEVICE_STATUS, 0);
    }

    /// Initialises the device, and returns the queues with these indices.
    pub fn start<const N: usize>(
        self,
        cpu: &mut Cpu,
        features: u32,
        queues: [u32; N],
    ) -> [Queue; N] {
        self.reset(cpu);
        self.write(cpu, DRIVER_FEATURE, features);

        self.write(cpu, MSIX_DATA, DEVICE_VECTOR);
        self.write(cpu, MSIX_VECTOR_CONTROL, 0);
        let control = ECAM.start + self.0 * FUNCTION_BYTES + MSIX_MESSAGE_CONTROL;
        cpu.execute(Instruction::WriteDevice(control, MSIX_ENABLE));

        let queues = queues.map(|index| Queue::start(cpu, self, index));
        self.write(cpu, DEVICE_STATUS, STATUS_LIVE);
        queues
    }
}

/// A part of a request, in guest memory.
pub(super) struct Buffer {
    pub address: u64,
    pub length: usize,
    pub is_writable: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Queue {
    pub device: Device,
    index: u32,
    /// The numbers of requests that the driver has added, has told the device of, and has taken back.
    added: u16,
    published: u16,
    taken: u16,
}

impl Queue {
    fn start(cpu: &mut Cpu, device: Device, index: u32) -> Self {
        let queue = Self {
            device,
            index,
            added: 0,
            published: 0,
            taken: 0,
        };
        let rings = vec![0; BUFFERS_OFFSET as usize];
        cpu.execute(Instruction::Store(queue.address(0), rings));

        for (register, value) in [
            (QUEUE_SELECT, index),
            (QUEUE_NUM, QUEUE_SIZE.into()),
            (QUEUE_MSIX_VECTOR, 0),
            (QUEUE_DESC, queue.address(0) as u32),
            (QUEUE_DRIVER, queue.address(AVAILABLE_OFFSET) as u32),
            (QUEUE_DEVICE, queue.address(USED_OFFSET) as u32),
            (QUEUE_ENABLE, 1),
        ] {
            device.write(cpu, register, value);
        }
        queue
    }

    fn address(&self, offset: u64) -> u64 {
        // Only every eighth function after the disk slots exists.
        let slots = DISK_SLOTS as u64;
        let device = self.device.0.min(slots) + self.device.0.saturating_sub(slots) / 8;
        let number = device * QUEUES_PER_DEVICE + u64::from(self.index);
        QUEUES_ADDRESS + number * QUEUE_BYTES + offset
    }

    fn buffer_address(&self, request: u16) -> u64 {
        self.address(BUFFERS_OFFSET + u64::from(request % SLOTS) * BUFFER_BYTES as u64)
    }

    pub const fn has_room(&self) -> bool {
        self.added.wrapping_sub(self.taken) < SLOTS
    }

    pub const fn is_idle(&self) -> bool {
        self.added == self.taken
    }

    /// Adds a request that gives the device `output`, and room for `input_bytes`. Either may be empty.
    pub fn add(&mut self, cpu: &mut Cpu, output: Vec<u8>, input_bytes: usize) {
        let address = self.buffer_address(self.added);
        let buffers = [
            Buffer {
                address: address + input_bytes as u64,
                length: output.len(),
                is_writable: false,
            },
            Buffer {
                address,
                length: input_bytes,
                is_writable: true,
            },
        ];
        cpu.execute(Instruction::Store(buffers[0].address, output));
        self.add_chain(
            cpu,
            buffers.into_iter().filter(|it| it.length > 0).collect(),
        );
    }

    pub fn add_chain(&mut self, cpu: &mut Cpu, buffers: Vec<Buffer>) {
        let head = self.added % SLOTS * 2;
        let end = head + buffers.len() as u16;
        let mut descriptors = Vec::new();
        for (next, buffer) in (head + 1..).zip(buffers) {
            let direction = u16::from(buffer.is_writable) * DESCRIPTOR_WRITE;
            let continuation = u16::from(next < end) * DESCRIPTOR_NEXT;
            descriptors.extend(buffer.address.to_le_bytes());
            descriptors.extend((buffer.length as u32).to_le_bytes());
            descriptors.extend((direction | continuation).to_le_bytes());
            descriptors.extend(next.to_le_bytes());
        }
        let table_entry = self.address(16 * u64::from(head));
        cpu.execute(Instruction::Store(table_entry, descriptors));

        let position = u64::from(self.added % QUEUE_SIZE);
        let ring_entry = self.address(AVAILABLE_OFFSET + 4 + 2 * position);
        cpu.execute(Instruction::Store(ring_entry, head.to_le_bytes().into()));
        self.added = self.added.wrapping_add(1);
    }

    /// Fills a receive queue with empty buffers.
    pub fn refill(&mut self, cpu: &mut Cpu) {
        while self.has_room() {
            self.add(cpu, Vec::new(), BUFFER_BYTES);
        }
        self.notify(cpu);
    }

    pub fn notify(&mut self, cpu: &mut Cpu) {
        if self.published == self.added {
            return;
        }
        self.published = self.added;
        let index = self.address(AVAILABLE_OFFSET + 2);
        cpu.execute(Instruction::Store(index, self.added.to_le_bytes().into()));
        self.device.write(cpu, NOTIFY, self.index);
    }

    /// Returns what the device has written for the oldest request, if that is complete.
    pub fn take(&mut self, cpu: &mut Cpu) -> Option<Vec<u8>> {
        if self.is_idle() {
            return None;
        }
        let flags_and_index = cpu.load_u32(self.address(USED_OFFSET))?;
        if (flags_and_index >> 16) as u16 == self.taken {
            return None;
        }

        let position = u64::from(self.taken % QUEUE_SIZE);
        let length = cpu.load_u32(self.address(USED_OFFSET + 8 + 8 * position))?;
        let input = cpu.load(self.buffer_address(self.taken), length as usize)?;
        self.taken = self.taken.wrapping_add(1);
        Some(input)
    }
}
