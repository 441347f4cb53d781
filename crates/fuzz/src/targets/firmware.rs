//! Fuzz targets for data supplied by firmware and devices.

mod controllers;
mod pci;

use crate::{Harness, accepted, messages};
use rayos_boot::{handover::UefiHandover, pxe::BootServer};
use rayos_drivers::acpi::Acpi;
use rayos_drivers::usb::descriptors::parse_interfaces;
use rayos_drivers::usb::ncm::{self, NtbParameters};
use rayos_drivers::virtio::queue::{DmaRegion, Virtqueue};
use rayos_kernel::boot::{firmware_log, pvh};
use rayos_tpm::codec::{attest, capability, nv, packet, pcr, session};
use std::collections::VecDeque;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("acpi", acpi),
    ("event-log", |it| {
        accepted(firmware_log::from_log_area(it).bytes)
    }),
    ("pxe", |it| accepted(BootServer::parse(it))),
    ("tpm-response", tpm_response),
    ("tpm-parameters", tpm_parameters),
    ("usb", |it| accepted(parse_interfaces(it).ok()?)),
    ("ncm-unpack", ncm_unpack),
    ("ncm-pack", ncm_pack),
    ("pci", pci::fuzz_bus),
    ("ahci", controllers::fuzz_ahci),
    ("nvme", controllers::fuzz_nvme),
    ("usb-device", controllers::fuzz_usb_device),
    ("used-ring", used_ring),
    ("boot-loader", boot_loader),
];

/// Parses ACPI tables. Message N is placed at address N, counting from 1. The first is the root pointer; each later
/// message is a table's signature and body.
fn acpi(input: &[u8]) -> Option<()> {
    let checksum = |bytes: &[u8]| bytes.iter().fold(0_u8, |sum, it| sum.wrapping_sub(*it));
    let mut messages = messages(input);
    let mut root = crate::padded::<36>(messages.next()?);
    root[8] = checksum(&root[..20]);
    root[32] = checksum(&root);
    let mut memory = vec![Vec::new(), root.into()];
    for (signature, body) in messages.filter_map(|it| it.split_at_checked(4)) {
        let length = 36 + body.len() as u32;
        let mut table = [signature, &length.to_le_bytes(), &[0; 28], body].concat();
        table[9] = checksum(&table);
        memory.push(table);
    }
    accepted(Acpi::read(Some(1), &|address, length| {
        memory.get(address as usize)?.get(..length)
    }))
}

fn tpm_response(input: &[u8]) -> Option<()> {
    let response = packet::ResponsePacket::new_checked(input).ok()?;
    accepted(response.parts(0).or(response.parts(1)))
}

fn tpm_parameters(input: &[u8]) -> Option<()> {
    accepted(attest::SignedQuote::parse(input))
        .or(accepted(attest::QuoteInfo::parse(input)))
        .or(accepted(capability::TpmIdentity::parse(input)))
        .or(accepted(capability::ActiveBanks::parse(input)))
        .or(accepted(attest::QuoteKey::parse(Some(0x8000_0000), input)))
        .or(accepted(nv::parse_nv_public(input)))
        .or(accepted(rayos_tpm::codec::seal::parse_sealed(input)))
        .or(accepted(pcr::PcrValues::parse(input)))
        .or(accepted(session::Session::parse(Some(0x0200_0000), input)))
}

fn ncm_unpack(input: &[u8]) -> Option<()> {
    ncm::unpack(input).map(|frames| assert!(frames.concat().len() <= input.len()))
}

/// The first message has a device's parameters. The others are frames, which must come out of a block unchanged.
fn ncm_pack(input: &[u8]) -> Option<()> {
    let mut messages = messages(input);
    let parameters = NtbParameters::parse(&crate::padded(messages.next()?)).ok()?;
    let frames: Vec<_> = messages.filter(|it| !it.is_empty()).take(32).collect();
    let mut queue: VecDeque<_> = frames.iter().map(|it| it.to_vec()).collect();
    let block = parameters.pack(&mut queue, 0, 64)?;
    assert_eq!(
        ncm::unpack(&block).as_deref(),
        frames.get(..frames.len() - queue.len())
    );
    Some(())
}

/// Fuzzes a virtqueue. For each message, the driver fills the queue and the message then overwrites the used ring.
/// Returns `Some` if a request completes.
fn used_ring(input: &[u8]) -> Option<()> {
    let (has_event_index, input) = input.split_first()?;
    let mut queue = Virtqueue::new(0, 8, has_event_index & 1 != 0).ok()?;
    let ring = (queue.layout().used - queue.layout().descriptors) as usize;
    let pieces = [DmaRegion {
        device_address: 0,
        bytes: 16,
    }; 2];
    // The writable length of each request in flight, indexed by token.
    let mut offered = Vec::new();
    for message in messages(input).take(64) {
        while let token = offered.len()
            && queue
                .add(&pieces[..1], &pieces[..token % 3], token as u32)
                .is_ok()
        {
            offered.push(Some(token as u32 % 3 * 16));
        }
        queue.publish();
        queue
            .memory()
            .write_bytes(ring, &crate::padded::<70>(message));
        queue.enable_interrupt_after(2).ok()?;
        while let Some(used) = queue.pop().ok()? {
            assert!(Some(used.bytes) <= offered[used.token as usize].take());
        }
    }
    offered.contains(&None).then_some(())
}

/// Parses the input both as the UEFI stage's RAM disk and as PVH memory. For PVH, message N is at address N, and
/// message 0 is the start info.
fn boot_loader(input: &[u8]) -> Option<()> {
    let at = |address: u64| messages(input).nth(address as usize);
    let reader = pvh::PhysicalReader {
        bytes: &|address, length| at(address)?.get(..length),
        text: &|address, length| crate::text(at(address)?.chunks(length).next()?),
    };
    accepted(UefiHandover::parse(input)).or(accepted(pvh::parse_start_info(0, &reader)))
}
