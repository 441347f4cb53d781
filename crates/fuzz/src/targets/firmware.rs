//! What firmware and devices report.

use crate::{Harness, accepted, messages};
use rayos_kernel::boot::firmware_log;
use rayos_kernel::drivers::acpi::Acpi;
use rayos_kernel::drivers::tpm::codec::{attest, capability, key, nv, packet, pcr, session};
use rayos_kernel::drivers::usb::descriptors::parse_interfaces;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("acpi", acpi),
    ("event-log", |it| accepted(firmware_log::of_area(it).bytes)),
    ("tpm-response", tpm_response),
    ("tpm-parameters", tpm_parameters),
    ("usb", |it| accepted(parse_interfaces(it).ok()?)),
];

/// Message N is at address N, starting with the root pointer at 1. The others are a table's signature and body.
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
    let response = packet::Response::new_checked(input).ok()?;
    accepted(response.parts(0).or(response.parts(1)))
}

fn tpm_parameters(input: &[u8]) -> Option<()> {
    accepted(attest::Quoted::parse(input))
        .or(accepted(attest::Attest::parse(input)))
        .or(accepted(capability::Identity::parse(input)))
        .or(accepted(capability::Banks::parse(input)))
        .or(accepted(key::QuoteKey::parse(Some(0x8000_0000), input)))
        .or(accepted(nv::parse_public(input)))
        .or(accepted(pcr::PcrValues::parse(input)))
        .or(accepted(session::Session::parse(Some(0x0200_0000), input)))
}
