//! Fuzzes the AHCI, NVMe and USB drivers with scripted devices.

use crate::messages;
use rayos_base::registers::Registers;
use rayos_base::task::poll_once;
use rayos_base::time::Duration;
use rayos_drivers::controller::{ControllerKind, Host, PAGE_BYTES};
use rayos_drivers::devices::entry::DeviceStatus;
use rayos_drivers::pci::config::SharedRegisters;
use rayos_drivers::{ahci, nvme, usb};
use rayos_platform::memory::SharedMemory;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Fake registers that ignore writes. Each register returns its scripted values in turn, then keeps returning the last
/// value.
pub struct ScriptedRegisters(usize, Mutex<BTreeMap<usize, Vec<u32>>>);

impl ScriptedRegisters {
    pub fn registers(bytes: usize, values: &[(usize, u32)]) -> SharedRegisters {
        let mut stacks = BTreeMap::<_, Vec<_>>::new();
        for (offset, value) in values.iter().rev() {
            stacks.entry(*offset).or_default().push(*value);
        }
        Arc::new(Self(bytes, stacks.into()))
    }
}

impl Registers for ScriptedRegisters {
    fn bytes(&self) -> usize {
        self.0
    }

    fn read_u8(&self, offset: usize) -> u8 {
        self.read_u32(offset) as u8
    }

    fn read_u16(&self, offset: usize) -> u16 {
        self.read_u32(offset) as u16
    }

    fn read_u32(&self, offset: usize) -> u32 {
        match self
            .1
            .lock()
            .unwrap_or_else(|it| it.into_inner())
            .get_mut(&offset)
        {
            Some(stack) if stack.len() == 1 => stack[0],
            stack => stack.and_then(Vec::pop).unwrap_or(0),
        }
    }

    fn write_u8(&self, _: usize, _: u8) {}
    fn write_u16(&self, _: usize, _: u16) {}
    fn write_u32(&self, _: usize, _: u32) {}
}

/// Polls the driver before and after each message except the first. `device` receives the message and the driver's DMA
/// allocations.
fn drive(
    kind: &ControllerKind,
    registers: SharedRegisters,
    input: &[u8],
    mut device: impl FnMut(&[u8], &[SharedMemory]) -> Option<()>,
) -> Option<()> {
    let host = Host {
        bars: vec![registers],
        is_interrupted: true.into(),
        ..Host::default()
    };
    let mut task = (kind.run)(&host);
    let mut poll = |_| {
        host.now.update(|now| now + Duration::from_millis(20));
        poll_once(&mut task).is_none().then_some(())
    };
    (0..16).try_for_each(&mut poll)?;
    for message in messages(input).skip(1).take(128) {
        device(message, &host.memory.borrow());
        (0..16).try_for_each(&mut poll)?;
    }
    let units = host.units.borrow();
    units
        .iter()
        .any(|it| it.view().state == DeviceStatus::Driven)
        .then_some(())
}

/// The first message lists registers as big-endian offset and value pairs. Each later message is a DMA write: an
/// allocation index, a two-byte offset, and data.
fn disk(kind: &ControllerKind, register_bytes: usize, input: &[u8]) -> Option<()> {
    let parse = |&[high, low, value @ ..]: &[u8; 6]| {
        (
            u16::from_be_bytes([high, low]).into(),
            u32::from_be_bytes(value),
        )
    };
    let values: Vec<_> = messages(input)
        .next()?
        .as_chunks()
        .0
        .iter()
        .take(256)
        .map(parse)
        .collect();
    let registers = ScriptedRegisters::registers(register_bytes, &values);
    drive(kind, registers, input, |message, allocations| {
        let (&[index, high, low], data) = message.split_first_chunk()?;
        let memory = allocations.get(usize::from(index))?;
        let at = usize::from(u16::from_be_bytes([high, low]));
        (at + data.len() <= memory.size_bytes()).then(|| memory.write_bytes(at, data))
    })
}

pub fn fuzz_ahci(input: &[u8]) -> Option<()> {
    disk(&ahci::KIND, 0x200, input)
}

pub fn fuzz_nvme(input: &[u8]) -> Option<()> {
    disk(&nvme::KIND, 0x2000, input)
}

/// Simulates an xHCI controller with one port.
///
/// The first message is the port's speed. Each later message holds a completion code, a slot or residue, and data. It
/// completes the pending command or, failing that, a pending transfer. The newest device is tried first.
pub fn fuzz_usb_device(input: &[u8]) -> Option<()> {
    let port = u32::from(*input.first()?) << 10 | 3;
    // Script the capability, status, page size and port registers. The status changes when the controller starts.
    let values = [
        (0, 0x20),
        (4, 1 << 24 | 8),
        (0x10, 1),
        (0x24, 1),
        (0x24, 1),
        (0x24, 0),
        (0x28, 1),
        (0x420, port),
    ];
    let registers = ScriptedRegisters::registers(PAGE_BYTES, &values);

    let mut event = 0;
    drive(&usb::KIND, registers, input, |message, allocations| {
        let (&[code, number], data) = message.split_first_chunk()?;
        let ([page, events], devices) = allocations.split_first_chunk()?;

        // This size and these ring offsets must match the driver's memory layout.
        let pipes = devices
            .iter()
            .rev()
            .filter(|it| it.size_bytes() == 4 * PAGE_BYTES)
            .flat_map(|it| [0x2000, 0x2400, 0x2800].map(|ring| (it, ring, 32)));
        let (trb, kind) = std::iter::once((page, 0x800, 33))
            .chain(pipes)
            .find_map(|(memory, ring, kind)| Some((consume(memory, ring, data, devices)?, kind)))?;

        events.write_u64(event, trb);
        events.write_bytes(event + 8, &[number, 0, 0, code, 1, kind << 2, 0, number]);
        event += 16;
        Some(())
    })
}

/// Clears the TRBs of a ring and fills their buffer. Returns the address of the TRB that the completion event refers
/// to.
fn consume(
    memory: &SharedMemory,
    ring: usize,
    data: &[u8],
    buffers: &[SharedMemory],
) -> Option<u64> {
    const NORMAL: u16 = 1;
    const SETUP: u16 = 2;
    const DATA: u16 = 3;
    let mut last = None;
    for at in (ring..).step_by(16).take(63) {
        let kind = memory.read_u16(at + 12) >> 10;
        memory.write_u16(at + 12, 0);
        if matches!(kind, NORMAL | DATA) {
            let offset =
                |it: &SharedMemory| memory.read_u64(at).wrapping_sub(it.device_address()) as usize;
            let buffer = buffers.iter().find(|it| offset(it) < it.size_bytes())?;
            let length = data.len().min(memory.read_u32(at + 8) as usize);
            buffer.write_bytes(offset(buffer), &data[..length]);
        }
        if !matches!(kind, 0 | SETUP | DATA) {
            last = Some(memory.device_address() + at as u64);
        }
    }
    last
}
