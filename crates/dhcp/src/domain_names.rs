//! Domain names in binary form (RFC 1035 4.1.4), as in option 119.

use crate::parameters::LeaseName;
use crate::replies::DhcpError;

/// The most labels that fit in a name of 64 bytes.
const LABELS_MAX: usize = 32;

pub(crate) const fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')
}

/// Parses a list of names, stopping after the first error.
pub(crate) fn parse(bytes: &[u8]) -> impl Iterator<Item = Result<LeaseName, DhcpError>> {
    let mut at = 0;
    core::iter::from_fn(move || {
        if at >= bytes.len() {
            return None;
        }
        let result = parse_one(bytes, at);
        at = match &result {
            Ok((_, next)) => *next,
            Err(_) => bytes.len(),
        };
        Some(result.map(|(name, _)| name))
    })
}

/// Parses the name at offset `at`. Also returns the offset of the next name.
fn parse_one(bytes: &[u8], mut at: usize) -> Result<(LeaseName, usize), DhcpError> {
    let mut name = LeaseName::new();
    let mut next = None;
    // Pointers must point backwards, which rules out loops.
    let mut lowest = at;
    for _ in 0..LABELS_MAX {
        let length = *bytes.get(at).ok_or(DhcpError::OptionLength)?;
        match length {
            0 if name.is_empty() => return Err(DhcpError::OptionText),
            0 => return Ok((name, next.unwrap_or(at + 1))),
            1..=63 => {
                let label = bytes.get(at + 1..at + 1 + usize::from(length));
                push_label(&mut name, label.ok_or(DhcpError::OptionLength)?)?;
                at += 1 + usize::from(length);
            }
            0xc0.. => {
                let low = *bytes.get(at + 1).ok_or(DhcpError::OptionLength)?;
                let target = usize::from(length & 0x3f) << 8 | usize::from(low);
                if target >= lowest {
                    return Err(DhcpError::OptionText);
                }
                next.get_or_insert(at + 2);
                at = target;
                lowest = target;
            }
            _ => return Err(DhcpError::OptionText),
        }
    }
    Err(DhcpError::OptionText)
}

fn push_label(name: &mut LeaseName, label: &[u8]) -> Result<(), DhcpError> {
    let is_label = label
        .iter()
        .all(|byte| is_name_byte(*byte) && *byte != b'.');
    let label = core::str::from_utf8(label).ok().filter(|_| is_label);
    let label = label.ok_or(DhcpError::OptionText)?;
    if !name.is_empty() {
        name.push_str(".").map_err(|_| DhcpError::OptionText)?;
    }
    name.push_str(label).map_err(|_| DhcpError::OptionText)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(bytes: &[u8]) -> std::vec::Vec<std::string::String> {
        parse(bytes)
            .map(|name| name.map_or("flaw".into(), |name| name.as_str().into()))
            .collect()
    }

    #[test]
    fn names_are_read_with_their_pointers() {
        // The example of RFC 3397: eng.apple.com and marketing.apple.com.
        let bytes = b"\x03eng\x05apple\x03com\x00\x09marketing\xc0\x04";
        assert_eq!(names(bytes), ["eng.apple.com", "marketing.apple.com"]);
    }

    #[test]
    fn pointer_loops_and_invalid_labels_end_the_list() {
        for bytes in [
            &b"\xc0\x00"[..],
            b"\x01a\xc0\x00",
            b"\x01a\x00\x01b\xc0\x05",
            b"\x05ab",
            b"\x01 \x00",
            b"\x80a\x00",
            b"\x00",
            b"\xc0",
        ] {
            assert_eq!(
                names(bytes).last().map(|name| &name[..]),
                Some("flaw"),
                "{bytes:?}"
            );
        }
        let long = [&[63][..], &[b'a'; 63], &[63], &[b'b'; 63], &[0]].concat();
        assert_eq!(names(&long), ["flaw"]);
    }
}
