//! File names, compared without regard to case.

use core::fmt::{self, Write};
use rayos_base::fixed::Vec;

/// Units of UTF-16 that a name can have.
pub const NAME_UNITS_MAX: usize = 255;
/// Units of one slot, and slots that stand before the short name in one sector.
pub const PART_UNITS: usize = 13;
const PARTS_WRITTEN_MAX: usize = 15;
/// Of a name that is created here: all of its slots lie in one sector, which is written whole.
const WRITTEN_UNITS_MAX: usize = PART_UNITS * PARTS_WRITTEN_MAX;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LongName {
    units: Vec<u16, NAME_UNITS_MAX>,
}

/// Why no file or directory of this name is created. Other systems may have created one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileNameError {
    Character(char),
    /// It begins with a space, or ends with a space or a dot.
    BadStartOrEnd,
    TooLong,
    /// Windows reserves it for a device.
    Device,
}

impl LongName {
    /// A name that a file may have, whoever created it.
    pub fn parse(text: &str) -> Result<Self, FileNameError> {
        let mut units = Vec::new();
        for unit in text.encode_utf16() {
            units.push(unit).map_err(|_| FileNameError::TooLong)?;
        }
        Ok(Self { units })
    }

    /// May a new file or directory get this name?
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

    /// As it is shown: what is no letter is replaced.
    fn chars(&self) -> impl Iterator<Item = char> + '_ {
        let chars = char::decode_utf16(self.units.iter().copied());
        chars.map(|character| match character {
            Ok(character) if !character.is_control() => character,
            _ => char::REPLACEMENT_CHARACTER,
        })
    }

    /// What stands in a directory, cut where it is longer than it can be.
    pub fn from_units(from: impl Iterator<Item = u16>) -> Self {
        let mut units = Vec::new();
        for unit in from.take(NAME_UNITS_MAX) {
            // There is room for as many as are taken.
            let _ = units.push(unit);
        }
        Self { units }
    }

    pub fn units(&self) -> &[u16] {
        &self.units
    }

    /// Slots in front of the short name.
    pub fn parts(&self) -> usize {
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

    /// Is it the same name but for its case? What is shown of a name is enough to find it.
    pub fn eq_ignore_case(&self, other: &Self) -> bool {
        self.units.len() == other.units.len()
            && self.chars().map(upper).eq(other.chars().map(upper))
    }
}

/// What Windows reserves for devices, whatever follows the first dot: nobody could open such
/// a file there. The numbered ones are followed by 1 to 9.
const DEVICES: [&str; 4] = ["CON", "PRN", "AUX", "NUL"];
const NUMBERED_DEVICES: [&str; 2] = ["COM", "LPT"];

/// The capital of a letter that has one of the same length and of its own: `ı` is not
/// `i` to Windows, so a host may have made a file of either name.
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

impl fmt::Display for FileNameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Character(character) => {
                write!(f, "{character:?} is not allowed in file names")
            }
            Self::BadStartOrEnd => {
                f.write_str("file names do not begin with a space or end with a space or a dot")
            }
            Self::TooLong => write!(
                f,
                "file name too long; up to {WRITTEN_UNITS_MAX} characters"
            ),
            Self::Device => f.write_str("Windows reserves this name for a device"),
        }
    }
}
