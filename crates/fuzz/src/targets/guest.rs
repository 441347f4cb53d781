//! Fuzz targets for requests from containers and virtual machines.

use crate::{Harness, accepted, messages, padded};
use rayos_base::time::Instant;
use rayos_base::virtual_processor::VcpuState;
use rayos_kernel::workloads::vm::records::{VmManifest, VmRecordBuffer};
use rayos_platform::memory::guest::GuestMemory;
use rayos_vmm::devices::disk_request::RequestPart;
use rayos_vmm::devices::gpu::GuestGpu;
use rayos_vmm::devices::virtio::GuestTransport;
use rayos_vmm::devices::vsock::Vsock;
use rayos_vmm::devices::{DISK_SLOTS, DiskAddress, VmDeviceKind, VmDevices, pci};
use rayos_vmm::image::ImageMap;
use rayos_vmm::{Apic, GuestFwCfg, GuestPit, GuestUart, IoApic};
use rayos_volumes::limits::VOLUME_REQUEST_BLOCKS_MAX;
use rayos_volumes::{BLOCK_BYTES, VolumeOperation};
use rayos_wasi::{IMPORTS, WasiArguments, WasiConfig, WasiContext};
use std::hint::black_box;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("wasi", wasi),
    ("virtio", virtio),
    ("chips", chips),
    ("qcow2", qcow2),
    ("saved-vm", saved_vm),
    ("vm-disk", vm_disk),
    ("vm-gpu", vm_gpu),
    ("saved-vsock", saved_vsock),
    ("saved-devices", saved_devices),
];

/// Calls WASI functions. The first message is the program's memory; each later one is a function index and arguments.
fn wasi(input: &[u8]) -> Option<()> {
    let mut world = WasiContext::new(WasiConfig {
        arguments: vec!["fuzz".into()],
        environment: vec!["A=1".into()],
        ports: 1,
        file_bytes: 1 << 16,
        mounts: Vec::new(),
        seed: [7; 32],
        clock: Box::new(|| Instant::ZERO),
        wall: Default::default(),
    });
    world.connections.open_incoming(0);
    let mut messages = messages(input);
    let mut memory = padded::<1024>(messages.next()?);
    let mut outcome = None;
    for (index, mut bytes) in messages.filter_map(<[u8]>::split_first).take(64) {
        let import = &IMPORTS[usize::from(*index) % IMPORTS.len()];
        let values = import.arguments.chars().map(|kind| {
            let width = bytes.len().min(if kind == 'I' { 8 } else { 4 });
            u64::from_le_bytes(padded(bytes.split_off(..width).unwrap_or_default()))
        });
        let arguments = WasiArguments::new(values);
        outcome = (import.function)(&mut world, &mut memory, &arguments).ok();
    }
    accepted(outcome)
}

/// Decodes each message as a register write: a two-byte register number followed by a little-endian value.
fn writes<'a>(messages: impl Iterator<Item = &'a [u8]>) -> impl Iterator<Item = (u16, u64)> {
    let parts = messages.filter_map(<[u8]>::split_first_chunk).take(64);
    parts.map(|(register, value)| {
        (
            u16::from_be_bytes(*register),
            u64::from_le_bytes(padded(value)),
        )
    })
}

/// The first message is the guest's memory. Returns `Some` if the guest's network card sends a frame.
fn virtio(input: &[u8]) -> Option<()> {
    let mut devices = VmDevices::new(
        &[
            VmDeviceKind::Network,
            VmDeviceKind::Console,
            VmDeviceKind::Entropy,
            VmDeviceKind::Balloon,
        ],
        None,
    );
    let mut messages = messages(input);
    let mut memory = GuestMemory::new(2 << 20).ok()?;
    memory.write(0, messages.next()?)?;
    let mut has_sent = false;
    for (register, value) in writes(messages) {
        devices.write(register.into(), value as u32);
        devices.process(&mut memory);
        black_box(devices.read(register.into()));
        has_sent |= !devices.card.sent.is_empty();
        // Loop sent frames back, to exercise the receive queue too.
        devices.card.received = std::mem::take(&mut devices.card.sent);
    }
    has_sent.then_some(())
}

/// Runs virtio-blk requests. The input is guest memory, with the available ring at 0 and 8 descriptors at 0x20.
fn vm_disk(input: &[u8]) -> Option<()> {
    let mut transport = GuestTransport::default();
    let mut memory = GuestMemory::new(2 << 20).ok()?;
    memory.write(0, input)?;

    for (register, value) in [(0x38, 8), (0x80, 0x20), (0xa0, 0x1000), (0x44, 1)] {
        transport.write(register, value);
    }
    transport.driver_features = u64::MAX;

    let mut disk = vec![0; 64 * BLOCK_BYTES];
    let mut outcome = None;
    for _ in 0..8 {
        let Some(chain) = transport.pop_available(0, &memory) else {
            break;
        };

        let completed = transport.counts.requests;
        let mut parts = RequestPart::split(chain, 0, 64, &mut transport, &mut memory);
        while let Some(part) = parts.pop() {
            assert!(!parts.iter().any(|it| it.conflicts_with(&part)));
            let operation = part.next_operation();
            let block = part.blocks().start as usize;
            let blocks = part.blocks().count();
            assert!(blocks <= VOLUME_REQUEST_BLOCKS_MAX || operation == VolumeOperation::Discard);

            let data = &mut disk[block * BLOCK_BYTES..][..blocks * BLOCK_BYTES];
            if let VolumeOperation::Write { .. } = operation {
                part.fill(&memory, data);
            }
            parts.extend(part.on_transferred(Some(&*data), &mut transport, &mut memory));
            outcome = Some(());
        }

        assert_eq!(transport.counts.requests, completed + 1);
    }
    outcome
}

/// Each message is a GPU command's type followed by its body. Returns `Some` if a line was painted.
fn vm_gpu(input: &[u8]) -> Option<()> {
    let mut gpu = GuestGpu::new((64, 8));
    let memory = GuestMemory::new(2 << 20).ok()?;
    let mut painted = None;
    for message in messages(input).take(64) {
        let words: Vec<_> = message
            .chunks(4)
            .map(padded)
            .map(u32::from_le_bytes)
            .collect();
        let (command, arguments) = words.split_first()?;
        accepted(gpu.execute(*command, arguments));
        for line in std::mem::take(&mut gpu.dirty_lines) {
            assert!(line < gpu.size.1);
            painted = painted.or(gpu.read_line(&memory, line, &mut [0; 256]));
        }
    }
    painted
}

/// Fuzzes the emulated chips. Returns `Some` if one of them raises an interrupt.
fn chips(input: &[u8]) -> Option<()> {
    let mut apic = Apic::default();
    let mut io_apic = IoApic::new(7);
    let mut serial = GuestUart::default();
    let mut state = VcpuState::default();
    let mut fw_cfg = GuestFwCfg::default();
    let mut pit = GuestPit::default();
    let memory = GuestMemory::new(2 << 20).ok()?;
    for (register, value) in writes(messages(input)) {
        if value != 0 {
            fw_cfg.select(register);
        }
        pit.write_counter(register as u8, value, value);
        black_box((fw_cfg.read(&memory), pit.status(value)));
        apic.write(register.into(), value);
        io_apic.write(register.into(), value as u32);
        serial.write(register % 8, value as u8);
        black_box((
            apic.read(0, register.into()),
            io_apic.read(register.into()),
            serial.read(register % 8),
        ));
        if let Some(signal) = io_apic.message_for(4) {
            apic.receive(signal);
        }
        apic.update_timer(value);
        apic.deliver_interrupt(&mut state);
    }
    (state.event.is_some() || state.wants_interrupt_window).then_some(())
}

/// Each message is a sector of the file.
fn qcow2(input: &[u8]) -> Option<()> {
    let file = Vec::from_iter(messages(input).take(64).flat_map(padded::<512>));
    let read = |range: &std::ops::Range<u64>| &file[range.start as usize..range.end as usize];
    let mut map = ImageMap::new(&file, file.len() as u64).ok()?;
    let mut end = 0;
    while let Some(range) = map.next_read() {
        for extent in map.on_read(read(&range)).ok()? {
            assert!(end <= extent.disk.start && extent.disk.end <= map.disk_bytes);
            end = extent.disk.end;
            let data = extent.decode(read(&extent.file).to_vec()).ok()?;
            assert_eq!(data.len() as u64, end - extent.disk.start);
        }
    }
    Some(())
}

fn saved_vm(input: &[u8]) -> Option<()> {
    let mut records = VmRecordBuffer::default();
    let mut has_record = false;
    for message in messages(input) {
        records.feed(message);
        while let Some((_, number, bytes)) = records.next_record().ok()? {
            accepted(VmManifest::parse(number, bytes));
            has_record = true;
        }
    }
    has_record.then_some(())
}

/// The first message is the saved streams of a machine that migrates; each later one is a packet of its guest.
fn saved_vsock(input: &[u8]) -> Option<()> {
    let mut messages = messages(input);
    let saved = postcard::from_bytes(messages.next()?).ok()?;
    let vsock = Vsock::default();
    let streams = vsock.restore(saved);

    for packet in messages.take(64) {
        accepted(vsock.on_packet(packet));
    }
    for stream in &streams {
        stream.read(|bytes| bytes.len());
        stream.write(b"data");
        stream.finish();
    }
    for _ in 0..64 {
        accepted(vsock.next_packet(4096));
    }
    Some(())
}

/// The first message is the saved devices of a machine with a PCI bus. Each later one is a write to a page of that bus,
/// with the offset in the upper half of the value.
fn saved_devices(input: &[u8]) -> Option<()> {
    let mut messages = messages(input);
    let mut devices: VmDevices = postcard::from_bytes(messages.next()?).ok()?;
    if !devices.can_replace(&VmDevices::new(&[VmDeviceKind::Vsock], None)) {
        return None;
    }

    let mut memory = GuestMemory::new(2 << 20).ok()?;
    for (page, value) in writes(messages) {
        let address = pci::ECAM.start + u64::from(page % 512) * 4096 + (value >> 32) % 4096;
        devices.write_pci(address, value as u32);
        devices.process(&mut memory);
        black_box((devices.read_pci(address), devices.take_msi()));
    }
    for slot in 0..DISK_SLOTS {
        let (transport, _) = devices.disk(DiskAddress::Slot(slot));
        accepted(transport.pop_available(0, &memory));
    }
    Some(())
}
