//! The interrupt table (ACPI 6.5, 5.2.12): cores, I/O APICs, overrides.

use super::tables::Table;
use super::{Acpi, IoApic, IrqOverride};

const ENTRIES: usize = 44;
const ENABLED: u32 = 1;

pub(crate) fn parse(table: &Table, acpi: &mut Acpi) {
    acpi.local_apic = u64::from(table.u32_at(36).unwrap_or(0));
    for (offset, entry) in table.entries(ENTRIES) {
        // Ignore the result, because a truncated entry is simply skipped.
        let _ = parse_entry(table, offset, entry, acpi);
    }
}

fn parse_entry(table: &Table, offset: usize, entry: (u8, usize), acpi: &mut Acpi) -> Option<()> {
    match entry {
        // An ID of all ones is the broadcast address; firmware uses it for empty sockets.
        (0, 8..) if table.u8_at(offset + 3)? != u8::MAX => {
            let flags = table.u32_at(offset + 4)?;
            add_core(acpi, u32::from(table.u8_at(offset + 3)?), flags);
        }
        (1, 12..) => {
            let io_apic = IoApic {
                address: u64::from(table.u32_at(offset + 4)?),
                first_line: table.u32_at(offset + 8)?,
            };
            acpi.io_apics.push(io_apic).ok()?;
        }
        (2, 10..) => {
            let flags = table.u16_at(offset + 8)?;
            let entry = IrqOverride {
                legacy: table.u8_at(offset + 3)?,
                line: table.u32_at(offset + 4)?,
                is_active_low: flags & 3 == 3,
                is_level: flags >> 2 & 3 == 3,
            };
            acpi.overrides.push(entry).ok()?;
        }
        (5, 12..) => acpi.local_apic = table.u64_at(offset + 4)?,
        (9, 16..) if table.u32_at(offset + 4)? != u32::MAX => {
            let flags = table.u32_at(offset + 8)?;
            add_core(acpi, table.u32_at(offset + 4)?, flags);
        }
        _ => {}
    }

    Some(())
}

fn add_core(acpi: &mut Acpi, apic_id: u32, flags: u32) {
    let is_new = flags & ENABLED != 0 && !acpi.cores.contains(&apic_id);
    if is_new && acpi.cores.push(apic_id).is_err() {
        acpi.excess_cores += 1;
    }
}
