//! Case-insensitive long file names, and their short 8.3 aliases.
//!
//! Short names: the 8.3 alias of each long name.

use crate::entry::{LongEntry, ShortEntry};
use core::fmt::{self, Write};
use rayos_base::fixed::Vec;

/// Maximum name length in UTF-16 code units.
pub(crate) const NAME_UNITS_MAX: usize = 255;
/// The number of UTF-16 code units in one long name slot.
pub(crate) const PART_UNITS: usize = 13;
const PARTS_WRITTEN_MAX: usize = 15;
/// Maximum length of a new name. All its slots must be in one sector, which is written atomically.
const WRITTEN_UNITS_MAX: usize = PART_UNITS * PARTS_WRITTEN_MAX;

/// The number of slots that the longest name needs.
pub(crate) const PARTS_MAX: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LongName {
    units: Vec<u16, NAME_UNITS_MAX>,
}

/// Why a name is not allowed for a new entry. Entries created by other systems may still have such names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FileNameError {
    #[error("{0:?} is not allowed in file names")]
    Character(char),
    /// The name begins with a space, or ends with a space or a dot.
    #[error("a file name cannot begin with a space or end with a space or a dot")]
    BadStartOrEnd,
    #[error("file name too long; up to {WRITTEN_UNITS_MAX} characters")]
    TooLong,
    /// Windows reserves the name for a device.
    #[error("Windows reserves this name for a device")]
    Device,
}

impl LongName {
    /// Parses a name. Accepts any name that an existing file may have, even if it is not allowed for a new file.
    pub fn parse(text: &str) -> Result<Self, FileNameError> {
        let mut units = Vec::new();
        for unit in text.encode_utf16() {
            units.push(unit).map_err(|_| FileNameError::TooLong)?;
        }
        Ok(Self { units })
    }

    /// Checks that the name is allowed for a new file or directory.
    pub fn check_creatable(&self) -> Result<(), FileNameError> {
        let is_forbidden = |character: &char| {
            *character == char::REPLACEMENT_CHARACTER || "\"*/:<>?\\|".contains(*character)
        };
        if let Some(character) = self.chars().find(is_forbidden) {
            return Err(FileNameError::Character(character));
        }
        let is_blank = |unit: Option<&u16>| unit == Some(&u16::from(b' '));
        let ends_in_dot = self.units.last() == Some(&u16::from(b'.'));
        if ends_in_dot || is_blank(self.units.first()) || is_blank(self.units.last()) {
            return Err(FileNameError::BadStartOrEnd);
        }
        if self.units.len() > WRITTEN_UNITS_MAX {
            return Err(FileNameError::TooLong);
        }
        if self.is_device_name() {
            Err(FileNameError::Device)
        } else {
            Ok(())
        }
    }

    /// The characters for display, with control characters and invalid units replaced.
    fn chars(&self) -> impl Iterator<Item = char> + '_ {
        let chars = char::decode_utf16(self.units.iter().copied());
        chars.map(|character| match character {
            Ok(character) if !character.is_control() => character,
            _ => char::REPLACEMENT_CHARACTER,
        })
    }

    /// Builds a name from on-disk code units, truncated to the maximum length.
    pub(crate) fn from_units(from: impl Iterator<Item = u16>) -> Self {
        let mut units = Vec::new();
        for unit in from.take(NAME_UNITS_MAX) {
            // Cannot fail: `take` limits the count.
            let _ = units.push(unit);
        }
        Self { units }
    }

    pub(crate) fn units(&self) -> &[u16] {
        &self.units
    }

    /// The number of long name slots.
    pub(crate) fn part_count(&self) -> usize {
        self.units.len().div_ceil(PART_UNITS)
    }

    fn is_device_name(&self) -> bool {
        let ended = |unit: &&u16| **unit != u16::from(b'.');
        let base = self.units.iter().take_while(ended);
        let mut chars = [b' '; PART_UNITS];
        if base.clone().count() > chars.len() {
            return false;
        }
        for (unit, target) in base.zip(&mut chars) {
            *target = u8::try_from(*unit).unwrap_or(0).to_ascii_uppercase();
        }
        let base = chars.trim_ascii_end();
        DEVICES.iter().any(|device| base == device.as_bytes())
            || matches!(base, [device @ .., b'1'..=b'9']
                if NUMBERED_DEVICES.iter().any(|numbered| device == numbered.as_bytes()))
    }

    /// Compares the displayed forms, ignoring case, so that any listed name can be looked up.
    pub fn eq_ignore_case(&self, other: &Self) -> bool {
        self.units.len() == other.units.len()
            && self.chars().map(upper).eq(other.chars().map(upper))
    }
}

/// The names that Windows reserves for devices. Windows cannot open a file with such a name, whatever its extension.
/// The names of numbered devices end in a digit from 1 to 9.
const DEVICES: [&str; 4] = ["CON", "PRN", "AUX", "NUL"];
const NUMBERED_DEVICES: [&str; 2] = ["COM", "LPT"];

/// Converts a character to upper case, but only if the result is one code unit and converts back. For example, Windows
/// treats `ı` and `i` as different names.
fn upper(character: char) -> char {
    let mut capitals = character.to_uppercase();
    let (Some(capital), None) = (capitals.next(), capitals.next()) else {
        return character;
    };
    let is_reversible = character == 'ς' || capital.to_lowercase().eq([character]);
    if capital.len_utf16() == 1 && is_reversible {
        capital
    } else {
        character
    }
}

impl fmt::Display for LongName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.chars()
            .try_for_each(|character| f.write_char(character))
    }
}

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
        self.parts = 0;
        self.next = 0;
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
pub(crate) fn long_name_part(name: &LongName, number: usize, checksum: u8) -> LongEntry {
    let units = name.units();
    let parts = name.part_count();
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

pub(crate) type ShortName = [u8; 11];

/// The number of short names tried for a long name. The first nine only add `~N`, and the rest also contain a hash.
pub(crate) const SHORT_NAME_CANDIDATES: usize = 18;
const NUMBERS: usize = 9;

fn is_allowed(byte: u8) -> bool {
    matches!(byte, b'A'..=b'Z' | b'0'..=b'9') || b"!#$%&'()-@^_`{}~".contains(&byte)
}

/// Returns the name in 8.3 form if that is lossless, so that no long name is needed.
pub(crate) fn exact_short_name(name: &LongName) -> Option<ShortName> {
    let mut short = [b' '; 11];
    let mut at = 0;
    let mut end = 8;
    for unit in name.units() {
        match u8::try_from(*unit).ok()? {
            b'.' if end == 8 && at > 0 => {
                at = 8;
                end = 11;
            }
            byte if is_allowed(byte) && at < end => {
                short[at] = byte;
                at += 1;
            }
            _ => return None,
        }
    }
    Some(short)
}

/// The possible aliases of a long name.
pub(crate) fn short_name_candidates(name: &LongName) -> [ShortName; SHORT_NAME_CANDIDATES] {
    let units = name.units();
    let dot = units.iter().rposition(|unit| *unit == u16::from(b'.'));
    let dot = dot.filter(|at| *at > 0);
    let (base, extension) = match dot {
        Some(at) => (&units[..at], &units[at + 1..]),
        None => (units, &[][..]),
    };
    let mut all = [[b' '; 11]; SHORT_NAME_CANDIDATES];
    for (index, short) in all.iter_mut().enumerate() {
        fill(&mut short[8..], extension);
        let number = b'1' + (index % NUMBERS) as u8;
        if index < NUMBERS {
            let used = fill(&mut short[..6], base);
            short[used..used + 2].copy_from_slice(&[b'~', number]);
        } else {
            let used = fill(&mut short[..2], base);
            let hash = hash(units);
            for digit in 0..4 {
                let nibble = (hash >> (12 - 4 * digit) & 0xf) as usize;
                short[used + digit] = b"0123456789ABCDEF"[nibble];
            }
            short[used + 4..used + 6].copy_from_slice(&[b'~', number]);
        }
    }
    all
}

/// Copies `units`, replacing forbidden characters with `_`; returns the length.
fn fill(target: &mut [u8], units: &[u16]) -> usize {
    let wanted = units.iter().filter(|unit| !matches!(**unit, 0x20 | 0x2e));
    let mut used = 0;
    for (target, unit) in target.iter_mut().zip(wanted) {
        let byte = u8::try_from(*unit).unwrap_or(b'_').to_ascii_uppercase();
        *target = if is_allowed(byte) { byte } else { b'_' };
        used += 1;
    }
    used
}

fn hash(units: &[u16]) -> u16 {
    units
        .iter()
        .fold(0, |hash: u16, unit| hash.wrapping_mul(31) ^ unit)
}

/// The checksum that ties each part of a long name to its short name.
pub(crate) fn checksum(short: &ShortName) -> u8 {
    short
        .iter()
        .fold(0, |sum: u8, byte| sum.rotate_right(1).wrapping_add(*byte))
}

/// Converts a short name for display. `lower` holds the lower-case flags of the base name and the extension.
pub(crate) fn display_name(short: &ShortName, lower: (bool, bool)) -> LongName {
    let unit = |byte: &u8, is_lower: bool| match *byte {
        byte if is_lower && byte.is_ascii() => u16::from(byte.to_ascii_lowercase()),
        byte if byte.is_ascii() => u16::from(byte),
        // The character depends on the OEM code page, which is unknown.
        _ => 0xfffd,
    };
    let end = |part: &[u8]| {
        let last = part.iter().rposition(|byte| *byte != b' ');
        last.map_or(0, |last| last + 1)
    };
    let (base, extension) = short.split_at(8);
    let base = &base[..end(base)];
    let extension = &extension[..end(extension)];
    let dot = (!extension.is_empty()).then_some(u16::from(b'.'));
    let base = base.iter().map(|byte| unit(byte, lower.0));
    let extension = extension.iter().map(|byte| unit(byte, lower.1));
    LongName::from_units(base.chain(dot).chain(extension))
}
