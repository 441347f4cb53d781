//! What containers and virtual machines ask of the kernel.

use crate::{Harness, accepted, messages, padded};
use rayos_kernel::base::time::Instant;
use rayos_kernel::base::virtual_processor::State;
use rayos_kernel::memory::guest::GuestMemory;
use rayos_kernel::workloads::guests::records::{Outline, Records};
use rayos_kernel::workloads::guests::{
    apic::Apic, devices::Devices, io_apic::IoApic, serial::Serial, settings::Settings,
};
use rayos_kernel::workloads::wasi::{Arguments, Guest, IMPORTS, Start, World};
use std::hint::black_box;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("wasi", wasi),
    ("virtio", virtio),
    ("chips", chips),
    ("saved-vm", saved_vm),
];

/// The first message is the program's memory. The others are the index of a function, and its arguments.
fn wasi(input: &[u8]) -> Option<()> {
    let mut world = World::new(Start {
        arguments: vec!["fuzz".into()],
        environment: vec!["A=1".into()],
        ports: 1,
        file_bytes: 1 << 16,
        mounts: Vec::new(),
        seed: [7; 32],
        clock: Box::new(|| Instant::ZERO),
        wall: Default::default(),
    });
    world.connections.open(0);
    let mut messages = messages(input);
    let mut memory = padded::<1024>(messages.next()?);
    let mut outcome = None;
    for (index, mut bytes) in messages.filter_map(<[u8]>::split_first).take(64) {
        let import = &IMPORTS[usize::from(*index) % IMPORTS.len()];
        let values = import.arguments.chars().map(|kind| {
            let width = bytes.len().min(if kind == 'I' { 8 } else { 4 });
            u64::from_le_bytes(padded(bytes.split_off(..width).unwrap_or_default()))
        });
        let arguments = Arguments::new(values);
        outcome = (import.function)(&mut world, &mut Guest(&mut memory), &arguments).ok();
    }
    accepted(outcome)
}

/// A message is the number of a register, in two bytes, and a value in little-endian order.
fn writes<'a>(messages: impl Iterator<Item = &'a [u8]>) -> impl Iterator<Item = (u16, u64)> {
    let parts = messages.filter_map(<[u8]>::split_first_chunk).take(64);
    parts.map(|(register, value)| {
        (
            u16::from_be_bytes(*register),
            u64::from_le_bytes(padded(value)),
        )
    })
}

/// The first message is the guest's memory. Accepted if its network card has sent a frame.
fn virtio(input: &[u8]) -> Option<()> {
    let mut devices = Devices::new(&Settings::parse("vm", &["kernel=k", "net=eth0"]).ok()?);
    let (mut messages, mut memory) = (messages(input), GuestMemory::new(2 << 20).ok()?);
    memory.write(0, messages.next()?)?;
    let mut has_sent = false;
    for (register, value) in writes(messages) {
        devices.write(register.into(), value as u32);
        devices.work(&mut memory);
        black_box(devices.read(register.into()));
        has_sent |= !devices.card.sent.is_empty();
        // The frames come back, so that the receive queue is used too.
        devices.card.received = std::mem::take(&mut devices.card.sent);
    }
    has_sent.then_some(())
}

/// Accepted if an interrupt was raised.
fn chips(input: &[u8]) -> Option<()> {
    let (mut apic, mut io_apic, mut serial) =
        (Apic::default(), IoApic::default(), Serial::default());
    let mut state = State::default();
    for (register, value) in writes(messages(input)) {
        apic.write(register.into(), value);
        io_apic.write(register.into(), value as u32);
        serial.write(register % 8, value as u8);
        black_box((
            apic.read(0, register.into()),
            io_apic.read(register.into()),
            serial.read(register % 8),
        ));
        if let Some(signal) = io_apic.signal(4) {
            apic.receive(signal);
        }
        apic.pass_time(value);
        apic.deliver(&mut state);
    }
    (state.event.is_some() || state.wants_opening).then_some(())
}

fn saved_vm(input: &[u8]) -> Option<()> {
    let (mut records, mut has_record) = (Records::default(), false);
    for message in messages(input) {
        records.add(message);
        while let Some((_, number, bytes)) = records.take().ok()? {
            accepted(Outline::parse(number, bytes));
            has_record = true;
        }
    }
    has_record.then_some(())
}
