//! Device tests with well-behaved and malicious drivers.

use super::disk_request::{RequestPart, WRITE_ZEROES};
use super::network_card::GuestFilter;
use super::packet::PacketLayout;
use super::*;
use rayos_base::network_port::Offload;
use rayos_base::prng::Prng;
use rayos_firewall::parser::parse_rule;
use rayos_socket::packet::Direction;
use rayos_socket::packet_buffer::VmFrame;
use smoltcp::wire::{Ipv4Packet, TcpPacket};
use std::vec::Vec;

const DATA: u64 = 0x1000;

/// Creates a queue with its rings at 0, 0x100 and 0x200, and makes `buffers` available in it. Each buffer is given as
/// `(length, flags)`.
fn queue_with(queue: u32, buffers: &[(u32, u32)]) -> (GuestTransport, GuestMemory) {
    let mut transport = GuestTransport::new(1, network_card::FEATURES);
    let mut memory = GuestMemory::new(0x8000).unwrap();
    for (offset, value) in [
        (0x30, queue),
        (0x38, 8),
        (0x90, 0x100),
        (0xa0, 0x200),
        (0x44, 1),
    ] {
        transport.write(offset, value);
    }
    let mut address = DATA as u32;
    for (index, (length, flags)) in (0..).zip(buffers) {
        memory.write(
            16 * index,
            &bytes_of(&[address, 0, *length, (index as u32 + 1) << 16 | flags]),
        );
        memory.store_u16(0x104 + 2 * index, index as u16);
        address += length;
    }
    memory.store_u16(0x102, buffers.len() as u16);
    (transport, memory)
}

#[test]
fn a_report_of_free_pages_is_completed_only_when_all_are_released() {
    const BLOCK_BYTES: u32 = 4 << 20;
    let (mut transport, rings) = queue_with(2, &[(BLOCK_BYTES, 3), (BLOCK_BYTES, 2)]);
    let mut memory = GuestMemory::elastic(16 << 20).unwrap();
    memory.write(0, &rings.read_array::<4096>(0).unwrap());
    memory.write(DATA, &vec![7; 2 * BLOCK_BYTES as usize]);
    for (completed, pages) in [(0, 1025), (1, 1)] {
        assert!(Balloon::default().process_request(&mut transport, &mut memory));
        assert_eq!(memory.load_u16(0x202), Some(completed));
        assert_eq!(memory.reserved_bytes(), pages * 4096);
    }
}

/// A TCP FIN segment without a checksum.
fn segment(port: u16, payload_bytes: usize) -> Vec<u8> {
    let mut frame = vec![0; 54];
    frame.extend((0..payload_bytes).map(|it| (it % 251) as u8));
    frame[12] = 8;
    frame[14] = 0x45;
    frame[22] = 64;
    frame[23] = 6;
    frame[46] = 0x50;
    frame[47] = 0x11;
    frame[26..36].copy_from_slice(&[10, 0, 0, 1, 10, 0, 0, 2, 1, 1]);
    frame[36..38].copy_from_slice(&port.to_be_bytes());
    let mut ip = Ipv4Packet::new_unchecked(&mut frame[14..]);
    ip.set_total_len(40 + payload_bytes as u16);
    ip.fill_checksum();
    frame
}

#[test]
fn smoltcp_accepts_software_segmented_frames() {
    let mut whole = segment(80, 5001);
    let mut payload = Vec::new();
    for frame in PacketLayout::parse(&mut whole)
        .unwrap()
        .split(whole.clone(), 9000)
    {
        let ip = Ipv4Packet::new_checked(&frame[14..]).unwrap();
        let tcp = TcpPacket::new_checked(ip.payload()).unwrap();
        assert!(frame.len() <= 1514 && ip.verify_checksum());
        assert!(tcp.verify_checksum(&ip.src_addr().into(), &ip.dst_addr().into()));
        assert_eq!(tcp.seq_number().0 as usize, payload.len());
        payload.extend_from_slice(tcp.payload());
        assert_eq!(tcp.fin(), payload.len() == 5001);
    }
    assert_eq!(payload, whole[54..]);
}

#[test]
fn a_card_sends_only_under_its_own_address() {
    // The third case requests a checksum that would overwrite part of the source address.
    for (at, patch, sent) in [
        (0, &[][..], 1),
        (18, &[1], 0),
        (0, &[1, 0, 0, 0, 0, 0, 6], 0),
    ] {
        let (mut transport, mut memory) = queue_with(1, &[(66, 0)]);
        memory.write(DATA + 12, &segment(80, 0));
        memory.write(DATA + at, patch);
        let mut card = NetworkCard::default();
        card.process(&mut transport, &mut memory);
        assert_eq!(card.sent.len(), sent);
        assert!(transport.take_interrupt() && !transport.take_interrupt());
    }
}

#[test]
fn a_long_frame_waits_until_there_are_buffers_for_all_of_it() {
    let (mut transport, mut memory) = queue_with(0, &[(2000, 2); 3]);
    transport.write(0x20, u32::MAX);
    let mut card = NetworkCard::default();
    let bytes = segment(80, 5000);
    card.received.push_back(VmFrame {
        bytes: bytes.clone(),
        offload: Offload::Checksum {
            start: 34,
            offset: 16,
        },
    });
    for (offered, used) in [(2, 0), (3, 3)] {
        memory.store_u16(0x102, offered);
        card.process(&mut transport, &mut memory);
        assert_eq!(memory.load_u16(0x202), Some(used));
    }
    assert_eq!(
        memory.read_array(DATA),
        Some([1, 1, 54, 0, 180, 5, 34, 0, 16, 0, 3, 0])
    );
    assert_eq!(memory.read_array::<5000>(DATA + 66).unwrap(), bytes[54..]);
}

#[test]
fn a_disk_takes_only_whole_sectors_that_it_has() {
    for (kind, sector, writable, blocks, status) in [
        (0, 72, 4097, Some(9..10), 0),
        (0, 7, 1025, Some(0..2), 0),
        (0, 73, 4097, None, 1),
        (0, 8, 600, None, 1),
        (9, 0, 1, None, 2),
    ] {
        let (mut transport, mut memory) = queue_with(0, &[(16, 1), (writable, 2)]);
        memory.write(DATA, &bytes_of(&[kind, 0, sector]));
        let chain = transport.pop_available(0, &memory).unwrap();
        let parts = RequestPart::split(chain, 0, 10, &mut transport, &mut memory);
        assert_eq!(parts.first().map(RequestPart::blocks), blocks);
        assert_eq!(
            memory.read_array(DATA + 15 + u64::from(writable)),
            Some([status])
        );
    }
}

#[test]
fn a_disk_zeroes_whole_blocks_or_refuses() {
    for (sector, count, blocks, status) in
        [(8, 16, Some(1..3), 0), (8, 17, None, 2), (72, 16, None, 1)]
    {
        let (mut transport, mut memory) = queue_with(0, &[(32, 1), (1, 2)]);
        transport.driver_features = WRITE_ZEROES;
        memory.write(DATA, &bytes_of(&[13, 0, 0, 0, sector, 0, count, 1]));
        let chain = transport.pop_available(0, &memory).unwrap();
        let parts = RequestPart::split(chain, 0, 10, &mut transport, &mut memory);
        assert_eq!(parts.first().map(RequestPart::blocks), blocks);
        assert_eq!(memory.read_array(DATA + 32), Some([status]));
    }
}

#[test]
fn the_hottest_of_2048_rules_moves_up_but_not_past_another_verdict() {
    let rule = |verdict, port: &str| parse_rule(&[verdict, "tcp", "port", port]).unwrap().rule;
    let mut rules = vec![rule("allow", "3001")];
    rules.extend((1..2047).map(|port| rule("deny", &format!("{port}"))));
    rules.push(rule("deny", "3000-3001"));
    let mut filter = GuestFilter::default();
    filter.set_rules(&rules);
    assert!((0..300).all(|_| !filter.allows(&segment(3000, 0), Direction::In)));
    assert_eq!(filter.load.comparisons, 256 * 2048 + 44 * 2);
    let mut frame = segment(3001, 0);
    assert!(filter.allows(&frame, Direction::In));
    frame[12] = 0x81;
    assert!(!filter.allows(&frame, Direction::In));
}

#[test]
fn random_rings_frames_and_gpu_commands_never_panic() {
    let mut prng = Prng::new(20);
    let mut gpu = GuestGpu::new((64, 64));
    for _ in 0..5000 {
        let (mut transport, mut memory) =
            queue_with(prng.below(2) as u32, &[(2066, 0), (99, 3), (2000, 2)]);
        memory.write(DATA + 12, &segment(80, 2000));
        for _ in 0..prng.below(20) {
            memory.write(
                [0, 0x100, DATA, DATA][prng.below(4) as usize] + prng.below(64),
                &[prng.next_u64() as u8],
            );
        }

        let mut word = || [0, 0, 1, 2, 64, 4096, u32::MAX][prng.below(7) as usize];
        let words: [u32; 10] = core::array::from_fn(|_| word());
        transport.write(4 * prng.below(48), words[0]);

        let mut copy = GuestMemory::new(memory.size_bytes()).unwrap();
        memory.share(&memory.batches(false)[0], &mut copy).unwrap();
        Balloon::default().process_request(&mut queue_with(0, &[(words[1] % 999, 0)]).0, &mut copy);

        let mut card = NetworkCard::default();
        let bytes = memory.read_array::<2054>(DATA + 12).unwrap().to_vec();
        card.received.push_back(VmFrame {
            bytes,
            offload: Offload::Checksum {
                start: 0,
                offset: 0,
            },
        });
        card.process(&mut transport, &mut memory);
        assert!(
            card.sent
                .iter()
                .all(|it| it.bytes.len() <= 1518 && it.bytes[6..12] == [0; 6])
        );

        let _ = gpu.execute(0x100 + prng.below(9) as u32, &words);
        gpu.read_line(&memory, prng.below(3) as u16, &mut [0; 256]);
    }
}

/// Drives one function of the PCI bus as Linux does: it finds every register through the configuration space.
struct PciDriver {
    msix_control: u64,
    msix_table: u64,
    common: u64,
    notify: u64,
    device_config: u64,
}

impl PciDriver {
    const QUEUE_VECTOR: u8 = 0x41;
    const CONFIG_VECTOR: u8 = 0x42;

    fn probe(devices: &mut VmDevices, function: u64) -> Self {
        let config = pci::ECAM.start + function * 4096;
        let bar = devices.read_pci(config + 0x10) & 0xffff_ffff;
        devices.write_pci(config + 0x10, u32::MAX);
        assert_eq!(devices.read_pci(config + 0x10) as u32, 0xffff_f000);
        devices.write_pci(config + 0x10, bar as u32);

        let mut structures = [0; 5];
        let mut msix = (0, 0);
        let mut at = config + (devices.read_pci(config + 0x34) & 0xff);
        while at != config {
            let [id, next, _, kind, ..] = devices.read_pci(at).to_le_bytes();
            let mut address = |offset| bar + (devices.read_pci(at + offset) & 0xffff_ffff);
            match id {
                0x11 => msix = (at + 2, address(4)),
                _ => structures[usize::from(kind)] = address(8),
            }
            at = config + u64::from(next);
        }
        Self {
            msix_control: msix.0,
            msix_table: msix.1,
            common: structures[1],
            notify: structures[2],
            device_config: structures[4],
        }
    }

    /// Starts the queue of `queue_with`. Both vectors go to the second vCPU.
    fn start(&self, devices: &mut VmDevices) {
        devices.write_pci(self.msix_control, 0x8000);
        for (entry, vector) in [(0, Self::CONFIG_VECTOR), (16, Self::QUEUE_VECTOR)] {
            for (offset, value) in [(0, 0xfee0_1000), (8, vector.into()), (12, 0)] {
                devices.write_pci(self.msix_table + entry + offset, value);
            }
        }
        let setup = [(0x14, 0), (0x10, 0), (0x18, 8), (0x1a, 1), (0x28, 0x100)];
        for (offset, value) in setup
            .into_iter()
            .chain([(0x30, 0x200), (0x1c, 1), (0x14, 15)])
        {
            devices.write_pci(self.common + offset, value);
        }
        devices.write_pci(self.notify, 0);
    }
}

#[test]
fn an_interrupt_over_pci_needs_no_acknowledgement_and_waits_while_it_is_masked() {
    let mut devices = VmDevices::new(&[VmDeviceKind::Vsock], None);
    let address = DiskAddress::Slot(9);
    let (_, mut memory) = queue_with(0, &[(16, 0); 3]);
    devices.disk(address);
    let driver = PciDriver::probe(&mut devices, 9);
    driver.start(&mut devices);
    let mut complete = |devices: &mut VmDevices| {
        let (transport, _) = devices.disk(address);
        let chain = transport.pop_available(0, &memory).unwrap();
        transport.complete(0, &mut memory, chain, &[]);
    };
    let messages = |devices: &mut VmDevices| {
        Vec::from_iter(core::iter::from_fn(|| devices.take_msi()).map(|it| it.0))
    };
    let of_queue = 1 << 32 | u64::from(PciDriver::QUEUE_VECTOR);

    for _ in 0..2 {
        complete(&mut devices);
        assert_eq!(messages(&mut devices), [of_queue]);
    }

    devices.write_pci(driver.msix_table + 16 + 12, 1);
    complete(&mut devices);
    devices.disk(address).0.on_configuration_changed();
    let of_config = 1 << 32 | u64::from(PciDriver::CONFIG_VECTOR);
    assert_eq!(messages(&mut devices), [of_config]);
    devices.write_pci(driver.msix_table + 16 + 12, 0);
    assert_eq!(messages(&mut devices), [of_queue]);

    devices.write_pci(driver.common + 0x1a, 4);
    assert_eq!(devices.read_pci(driver.common + 0x1a), 0xffff);
}

#[test]
fn the_pci_bus_has_every_slot_and_the_devices_that_are_present() {
    let mut devices = VmDevices::new(&[VmDeviceKind::Network, VmDeviceKind::Vsock], None);
    let ids = (0..256).map(|function| devices.read_pci(pci::ECAM.start + function * 4096) as u32);
    let ids = Vec::from_iter(ids.filter(|it| *it != u32::MAX));
    assert_eq!(ids[..DISK_SLOTS], [0x1042_1af4; DISK_SLOTS]);
    assert_eq!(ids[DISK_SLOTS..], [0x1041_1af4, 0x1053_1af4]);
}

#[test]
fn requests_for_a_removed_disk_do_not_reach_the_next_disk_of_its_slot() {
    let mut devices = VmDevices::new(&[VmDeviceKind::Vsock], None);
    let slot = DISK_SLOTS - 1;
    let address = DiskAddress::Slot(slot);
    let (_, memory) = queue_with(0, &[(16, 0), (16, 0)]);
    let driver = PciDriver::probe(&mut devices, slot as u64);
    *devices.disk(address).1 = disk_request::config_space(3, 512);
    assert_eq!(devices.read_pci(driver.device_config), 24);
    driver.start(&mut devices);
    assert!(devices.needs_service);
    assert!(devices.disk(address).0.pop_available(0, &memory).is_some());

    devices.empty_slot(slot);
    driver.start(&mut devices);
    // A driver waits for this status when it resets the device.
    assert_eq!(devices.read_pci(driver.common + 0x14), 0);
    assert!(devices.disk(address).0.pop_available(0, &memory).is_none());
}
