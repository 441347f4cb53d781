//! Decodes a RESP2 reply of the store as it arrives.
//!
//! The decoder of `rayos-redis` needs whole, trusted replies, and this crate would have to wait for its build.

use alloc::string::String;
use alloc::vec::Vec;

const LINE_BYTES_MAX: usize = 1024;
/// The longest string in the store.
const BULK_BYTES_MAX: usize = 1 << 20;

pub struct ReplyDecoder {
    /// The strings, numbers and nulls in order. Arrays are flattened.
    pub values: Vec<Option<Vec<u8>>>,
    pub error: Option<String>,
    missing_count: usize,
    /// The start of an incomplete element.
    partial: Vec<u8>,
}

impl ReplyDecoder {
    pub const EMPTY: Self = Self {
        values: Vec::new(),
        error: None,
        missing_count: 1,
        partial: Vec::new(),
    };

    /// Returns whether the reply is complete, or `None` if it is invalid or followed by more bytes.
    pub fn push(&mut self, bytes: &[u8]) -> Option<bool> {
        self.partial.extend_from_slice(bytes);
        let mut rest = &self.partial[..];
        loop {
            let Some(end) = rest.iter().take(LINE_BYTES_MAX).position(|it| *it == b'\n') else {
                if rest.len() >= LINE_BYTES_MAX {
                    return None;
                }
                break;
            };

            let (kind, line) = rest[..end].strip_suffix(b"\r")?.split_first()?;
            let number = || str::from_utf8(line).ok()?.parse::<usize>().ok();
            let mut after = &rest[end + 1..];
            let mut missing = self.missing_count.checked_sub(1)?;
            match kind {
                b'+' | b':' => self.values.push(Some(line.into())),
                b'-' => self.error = Some(String::from_utf8_lossy(line).into()),
                b'$' if line == b"-1" => self.values.push(None),
                b'$' => {
                    let length = number().filter(|it| *it <= BULK_BYTES_MAX)?;
                    let Some(bulk) = after.split_off(..length + 2) else {
                        break;
                    };
                    self.values.push(Some(bulk.strip_suffix(b"\r\n")?.into()));
                }
                b'*' => missing = missing.checked_add(number()?)?,
                _ => return None,
            }

            rest = after;
            self.missing_count = missing;
        }

        self.partial.drain(..self.partial.len() - rest.len());
        (self.missing_count > 0 || self.partial.is_empty()).then_some(self.missing_count == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_can_be_split_anywhere() {
        let reply = b"*2\r\n:7\r\n*3\r\n$2\r\n\r\n\r\n$-1\r\n$0\r\n\r\n";
        let values = [Some("7"), Some("\r\n"), None, Some("")];
        for at in 0..reply.len() {
            let mut decoder = ReplyDecoder::EMPTY;
            assert_eq!(decoder.push(&reply[..at]), Some(false));
            assert_eq!(decoder.push(&reply[at..]), Some(true));
            assert_eq!(decoder.values, values.map(|it| it.map(Vec::from)));
        }
    }

    #[test]
    fn oversized_and_surplus_replies_are_invalid() {
        let long = "+".repeat(LINE_BYTES_MAX);
        for reply in ["$1048577\r\n", "+OK\r\n+", "+OK\r\n*1\r\n", &long] {
            let mut decoder = ReplyDecoder::EMPTY;
            assert_eq!(decoder.push(reply.as_bytes()), None, "{reply}");
        }
    }
}
