//! File names, compared without regard to case.

use core::fmt::{self, Write};
use rayos_base::fixed::Vec;

/// Maximum name length in UTF-16 code units.
pub(crate) const NAME_UNITS_MAX: usize = 255;
/// Code units per slot, and the long name slots that fit in one sector with the short entry.
pub(crate) const PART_UNITS: usize = 13;
const PARTS_WRITTEN_MAX: usize = 15;
/// Maximum length of a new name. All its slots must be in one sector, which is written atomically.
const WRITTEN_UNITS_MAX: usize = PART_UNITS * PARTS_WRITTEN_MAX;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LongName {
    units: Vec<u16, NAME_UNITS_MAX>,
}

/// The reason why a name cannot be created. Other systems may have created such names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FileNameError {
    #[error("{0:?} is not allowed in file names")]
    Character(char),
    /// The name begins with a space, or ends with a space or a dot.
    #[error("file names do not begin with a space or end with a space or a dot")]
    BadStartOrEnd,
    #[error("file name too long; up to {WRITTEN_UNITS_MAX} characters")]
    TooLong,
    /// Windows reserves the name for a device.
    #[error("Windows reserves this name for a device")]
    Device,
}

impl LongName {
    /// Accepts any name that an existing file may have.
    pub fn parse(text: &str) -> Result<Self, FileNameError> {
        let mut units = Vec::new();
        for unit in text.encode_utf16() {
            units.push(unit).map_err(|_| FileNameError::TooLong)?;
        }
        Ok(Self { units })
    }

    /// Checks that the name is allowed for a new file or directory.
    pub fn check_new(&self) -> Result<(), FileNameError> {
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
        match self.is_device_name() {
            true => Err(FileNameError::Device),
            false => Ok(()),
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
    pub(crate) fn parts(&self) -> usize {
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

/// Names that Windows reserves for devices, with any extension; it cannot open such files. The numbered ones are
/// followed by 1 to 9.
const DEVICES: [&str; 4] = ["CON", "PRN", "AUX", "NUL"];
const NUMBERED_DEVICES: [&str; 2] = ["COM", "LPT"];

/// Converts to upper case if the mapping is reversible and gives one code unit. Windows distinguishes `ı` from `i`, so
/// files with both names may exist.
fn upper(character: char) -> char {
    let mut capitals = character.to_uppercase();
    let (Some(capital), None) = (capitals.next(), capitals.next()) else {
        return character;
    };
    let is_reversible = character == 'ς' || capital.to_lowercase().eq([character]);
    match capital.len_utf16() == 1 && is_reversible {
        true => capital,
        false => character,
    }
}

impl fmt::Display for LongName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.chars()
            .try_for_each(|character| f.write_char(character))
    }
}
