//! The affinity table (ACPI 6.5, 5.2.16): the NUMA nodes of cores and memory.

use super::tables::Table;
use rayos_base::numa::NumaTopology;

const ENTRIES: usize = 48;
const ENABLED: u32 = 1;

pub(crate) fn parse(table: &Table) -> NumaTopology {
    let mut topology = NumaTopology::default();
    for (offset, entry) in table.entries(ENTRIES) {
        // Ignore the result, because an entry that is disabled, unknown or over the limit is simply skipped.
        let _ = parse_entry(table, offset, entry, &mut topology);
    }
    topology
}

fn parse_entry(
    table: &Table,
    at: usize,
    entry: (u8, usize),
    topology: &mut NumaTopology,
) -> Option<()> {
    let is_enabled = |offset| {
        table
            .u32_at(at + offset)
            .is_some_and(|it| it & ENABLED != 0)
    };

    match entry {
        (0, 16..) if is_enabled(4) => {
            let node = table.u32_at(at + 8)? & !0xff | u32::from(table.u8_at(at + 2)?);
            topology
                .cores
                .push((table.u8_at(at + 3)?.into(), node))
                .ok()
        }
        (1, 40..) if is_enabled(28) => {
            let start = table.u64_at(at + 8)?;
            let bytes = table.u64_at(at + 16)?;
            let range = start..start.checked_add(bytes).filter(|_| bytes > 0)?;
            topology.ranges.push((range, table.u32_at(at + 2)?)).ok()
        }
        (2, 24..) if is_enabled(12) => topology
            .cores
            .push((table.u32_at(at + 8)?, table.u32_at(at + 4)?))
            .ok(),
        _ => None,
    }
}
