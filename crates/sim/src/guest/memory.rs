//! The memory of processes, which the guest takes from the node by touching it, and returns by free page reporting
//! (virtio 1.2, 5.5.6.7).

use super::vcpu::{Cpu, HEAP_ADDRESS, Instruction};
use super::virtio::{Buffer, Device, Queue};
use rayos_vmm::devices::VmDeviceKind;
use serde::{Deserialize, Serialize};

pub(super) const CHUNK_BYTES: u64 = 1 << 20;
/// The size of the third entry of the memory map in Linux's `boot_params`. That entry is the memory from 1 MiB on.
const HIGH_MEMORY_SIZE_ADDRESS: u64 = 0x7000 + 0x2d0 + 2 * 20 + 8;
const FEATURE_PAGE_REPORTING: u32 = 1 << 5;
const REPORTING_QUEUE: u32 = 2;

/// The index of `CHUNK_BYTES` of the heap.
pub(super) type Chunk = u16;

#[derive(Serialize, Deserialize)]
pub(super) struct PageAllocator {
    reporting: Queue,
    /// The chunks that have never been used.
    untouched: std::ops::Range<Chunk>,
    /// The free chunks that the node does not know of yet.
    unreported: Vec<Chunk>,
    reported: Vec<Chunk>,
}

/// No chunk is left in the whole virtual machine.
pub(super) struct OutOfMemory;

impl PageAllocator {
    pub fn start(cpu: &mut Cpu) -> Option<Self> {
        let size_bytes = u64::from(cpu.load_u32(HIGH_MEMORY_SIZE_ADDRESS)?);
        let balloon = Device::fixed(VmDeviceKind::Balloon);
        let [reporting] = balloon.start(cpu, FEATURE_PAGE_REPORTING, [REPORTING_QUEUE]);
        Some(Self {
            reporting,
            untouched: 0..((size_bytes - HEAP_ADDRESS) / CHUNK_BYTES) as Chunk,
            unreported: Vec::new(),
            reported: Vec::new(),
        })
    }

    /// Returns `None` while a report is in flight, because the node may still discard its chunk.
    pub fn allocate(&mut self, cpu: &mut Cpu) -> Result<Option<Chunk>, OutOfMemory> {
        if !self.reporting.is_idle() {
            return Ok(None);
        }
        let used = self.unreported.pop().or_else(|| self.reported.pop());
        let chunk = used.or_else(|| self.untouched.next()).ok_or(OutOfMemory)?;
        let start = address_of(chunk);
        cpu.execute(Instruction::Touch(start..start + CHUNK_BYTES));
        Ok(Some(chunk))
    }

    pub fn free(&mut self, chunks: &mut Vec<Chunk>) {
        self.unreported.append(chunks);
    }

    pub fn receive(&mut self, cpu: &mut Cpu) {
        while self.reporting.take(cpu).is_some() {}
    }

    pub fn transmit(&mut self, cpu: &mut Cpu) {
        while self.reporting.has_room()
            && let Some(chunk) = self.unreported.pop()
        {
            let buffer = Buffer {
                address: address_of(chunk),
                length: CHUNK_BYTES as usize,
                is_writable: true,
            };
            self.reporting.add_chain(cpu, vec![buffer]);
            self.reported.push(chunk);
        }
        self.reporting.notify(cpu);
    }
}

fn address_of(chunk: Chunk) -> u64 {
    HEAP_ADDRESS + u64::from(chunk) * CHUNK_BYTES
}
