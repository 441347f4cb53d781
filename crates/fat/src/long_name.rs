//! Long names, assembled from the slots before their entry.

use crate::LongName;
use crate::entry::{LongEntry, ShortEntry};
use crate::name::PART_UNITS;
use crate::short_name::{checksum, display_name};

/// Parts of the longest name.
pub(crate) const PARTS_MAX: usize = 20;

/// Assembles a long name from its parts in disk order, last part first.
#[derive(Clone, Debug)]
pub(crate) struct LongNameBuilder {
    units: [u16; PARTS_MAX * PART_UNITS],
    parts: u8,
    /// The number of the part expected next; 0 if the short entry is next.
    next: u8,
    checksum: u8,
}

impl Default for LongNameBuilder {
    fn default() -> Self {
        Self {
            units: [0; PARTS_MAX * PART_UNITS],
            parts: 0,
            next: 0,
            checksum: 0,
        }
    }
}

impl LongNameBuilder {
    /// Adds a part; returns whether it continues the sequence.
    pub(crate) fn push(&mut self, part: &LongEntry) -> bool {
        let is_first = part.is_last;
        if is_first {
            self.parts = part.number;
            self.next = part.number;
            self.checksum = part.checksum;
        }
        let fits = part.number > 0 && usize::from(part.number) <= PARTS_MAX;
        if !fits || part.number != self.next || part.checksum != self.checksum {
            self.clear();
            return false;
        }
        let at = usize::from(part.number - 1) * PART_UNITS;
        self.units[at..at + PART_UNITS].copy_from_slice(&part.units);
        self.next -= 1;
        true
    }

    pub(crate) fn clear(&mut self) {
        (self.parts, self.next) = (0, 0);
    }

    /// Whether the long name is complete and belongs to `short`.
    pub(crate) fn belongs_to(&self, short: &ShortEntry) -> bool {
        self.parts > 0 && self.next == 0 && self.checksum == checksum(&short.name)
    }

    /// Returns the entry's long name if it has one, otherwise its short name.
    pub(crate) fn name_of(&self, short: &ShortEntry) -> LongName {
        if !self.belongs_to(short) {
            return display_name(&short.name, short.lower);
        }
        let units = &self.units[..usize::from(self.parts) * PART_UNITS];
        let ended = units.iter().copied().take_while(|unit| *unit != 0);
        LongName::from_units(ended)
    }
}

/// Returns part `number` of a name, counting from 1.
pub(crate) fn part(name: &LongName, number: usize, checksum: u8) -> LongEntry {
    let units = name.units();
    let parts = name.parts();
    let first = (number - 1) * PART_UNITS;
    let unit = |at: usize| match units.get(first + at) {
        Some(unit) => *unit,
        // The name ends with one zero, followed by padding.
        None if first + at == units.len() => 0,
        None => 0xffff,
    };
    LongEntry {
        number: number as u8,
        is_last: number == parts,
        checksum,
        units: core::array::from_fn(unit),
    }
}
