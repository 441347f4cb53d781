//! Facts that are found in the DSDT and the SSDTs by their byte patterns.

use super::tables::Table;

#[derive(Default)]
pub(crate) struct AmlFacts {
    /// The sleep type values for power-off, from the package `_S5_` (ACPI 6.5, 7.4.2).
    pub sleep_types: Option<(u8, u8)>,
    /// Whether a host bridge states its bus number, as it does if there are several (`_BBN`, 6.5.5).
    pub has_bus_numbers: bool,
    pub has_vmbus: bool,
    /// Whether a device has an ID from PNP0300 to PNP03FF.
    pub has_ps2_keyboard: bool,
}

impl AmlFacts {
    pub(crate) fn search(&mut self, table: &Table) {
        let mut rest = table.bytes();
        while let Some((name, after)) = rest.split_first_chunk() {
            match name {
                b"_S5_" => self.sleep_types = self.sleep_types.or(parse_package(after)),
                b"_BBN" => self.has_bus_numbers = true,
                // The hardware ID is a string (20.2.3), which occurs in two spellings.
                b"\x0dVMB" => {
                    self.has_vmbus |= matches!(after.first_chunk(), Some(b"US\0" | b"us\0"))
                }
                // The ID is either a compressed EISA ID in a DWord (6.1.5), or a string.
                b"\x0c\x41\xd0\x03" => self.has_ps2_keyboard = true,
                b"PNP0" => self.has_ps2_keyboard |= after.starts_with(b"3"),
                _ => {}
            }
            rest = &rest[1..];
        }
    }
}

/// Parses a package, which consists of PackageOp, a length, the number of elements and the integers (20.2.5).
fn parse_package(bytes: &[u8]) -> Option<(u8, u8)> {
    const PACKAGE: u8 = 0x12;
    let (&operator, rest) = bytes.split_first()?;
    if operator != PACKAGE {
        return None;
    }
    let length_bytes = 1 + usize::from(rest.first()? >> 6);
    let elements = rest.get(length_bytes + 1..)?;
    let (first, elements) = parse_integer(elements)?;
    let second = parse_integer(elements).map_or(first, |(second, _)| second);
    Some((first, second))
}

fn parse_integer(bytes: &[u8]) -> Option<(u8, &[u8])> {
    const BYTE: u8 = 0x0a;
    match bytes {
        [BYTE, value, rest @ ..] => Some((value & 7, rest)),
        [value @ 0..=1, rest @ ..] => Some((*value, rest)),
        _ => None,
    }
}
