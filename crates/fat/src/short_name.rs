//! Short names: the 8.3 alias of each long name.

use crate::LongName;

pub(crate) type ShortName = [u8; 11];

/// Short names that are tried for one long name: numbered, then numbered with a hash.
pub(crate) const CANDIDATES: usize = 18;
const NUMBERS: usize = 9;

fn is_allowed(byte: u8) -> bool {
    matches!(byte, b'A'..=b'Z' | b'0'..=b'9') || b"!#$%&'()-@^_`{}~".contains(&byte)
}

/// Returns the name in 8.3 form if that is lossless, so that no long name is needed.
pub(crate) fn exact(name: &LongName) -> Option<ShortName> {
    let mut short = [b' '; 11];
    let (mut at, mut end) = (0, 8);
    for unit in name.units() {
        match u8::try_from(*unit).ok()? {
            b'.' if end == 8 && at > 0 => (at, end) = (8, 11),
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
pub(crate) fn candidates(name: &LongName) -> [ShortName; CANDIDATES] {
    let units = name.units();
    let dot = units.iter().rposition(|unit| *unit == u16::from(b'.'));
    let dot = dot.filter(|at| *at > 0);
    let (base, extension) = match dot {
        Some(at) => (&units[..at], &units[at + 1..]),
        None => (units, &[][..]),
    };
    let mut all = [[b' '; 11]; CANDIDATES];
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
        byte if is_lower => u16::from(byte.to_ascii_lowercase()),
        byte if byte.is_ascii() => u16::from(byte),
        // The character depends on the OEM code page, which is unknown.
        _ => 0xfffd,
    };
    let end = |part: &[u8]| {
        let last = part.iter().rposition(|byte| *byte != b' ');
        last.map_or(0, |last| last + 1)
    };
    let (base, extension) = short.split_at(8);
    let (base, extension) = (&base[..end(base)], &extension[..end(extension)]);
    let dot = (!extension.is_empty()).then_some(u16::from(b'.'));
    let base = base.iter().map(|byte| unit(byte, lower.0));
    let extension = extension.iter().map(|byte| unit(byte, lower.1));
    LongName::from_units(base.chain(dot).chain(extension))
}
