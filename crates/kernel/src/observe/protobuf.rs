//! Writes protocol buffers into bounded memory.
//!
//! Invariant: a field is written completely or not at all, so after `Full` the bytes are still a valid message, and the
//! caller can continue with a shorter field.

use rayos_base::fixed::Full;

/// The maximum length of a varint.
const VARINT_MAX: usize = 10;
/// Bytes reserved for the length prefix of a nested message.
const LENGTH_MAX: usize = 5;

/// The wire type of a field.
#[derive(Clone, Copy)]
enum WireType {
    Varint = 0,
    Fixed64 = 1,
    Bytes = 2,
}

pub(crate) struct Writer<'a> {
    bytes: &'a mut [u8],
    len: usize,
    /// The end of the writable part; the rest is reserved for the length prefixes of enclosing messages.
    limit: usize,
}

impl<'a> Writer<'a> {
    pub(crate) const fn new(bytes: &'a mut [u8]) -> Self {
        let len = 0;
        let limit = bytes.len();
        Self { bytes, len, limit }
    }

    pub(crate) fn written(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    /// Writes a `uint32`, `uint64`, `bool` or `enum` field, or an `int64` cast to `u64`.
    pub(crate) fn uint(&mut self, field: u32, value: u64) -> Result<(), Full> {
        self.atomically(|out| {
            out.key(field, WireType::Varint)?;
            out.varint(value)
        })
    }

    /// Writes a `fixed64` field, or a `double` converted with `f64::to_bits`.
    pub(crate) fn fixed64(&mut self, field: u32, value: u64) -> Result<(), Full> {
        self.atomically(|out| {
            out.key(field, WireType::Fixed64)?;
            out.put(&value.to_le_bytes())
        })
    }

    pub(crate) fn bytes(&mut self, field: u32, value: &[u8]) -> Result<(), Full> {
        self.message(field, |out| out.put(value))
    }

    pub(crate) fn text(&mut self, field: u32, value: &str) -> Result<(), Full> {
        self.bytes(field, value.as_bytes())
    }

    /// Writes a packed repeated field of numbers.
    pub(crate) fn packed(
        &mut self,
        field: u32,
        values: impl IntoIterator<Item = u64>,
    ) -> Result<(), Full> {
        self.message(field, |out| {
            values.into_iter().try_for_each(|value| out.varint(value))
        })
    }

    /// Writes a nested message by calling `fill` to write its fields. `fill` may continue after a `Full` error, because
    /// the fields written so far still fit.
    pub(crate) fn message(
        &mut self,
        field: u32,
        fill: impl FnOnce(&mut Self) -> Result<(), Full>,
    ) -> Result<(), Full> {
        self.atomically(|out| {
            out.key(field, WireType::Bytes)?;
            let start = out.len;
            let limit = out.limit;
            out.limit = limit.saturating_sub(LENGTH_MAX);
            let filled = fill(out);
            out.limit = limit;
            filled?;
            // The length is known only now, so append it and rotate it to the front.
            let end = out.len;
            out.varint((end - start) as u64)?;
            out.bytes[start..out.len].rotate_right(out.len - end);
            Ok(())
        })
    }

    /// Runs `fill`, and rolls back its output if it does not fit.
    fn atomically(&mut self, fill: impl FnOnce(&mut Self) -> Result<(), Full>) -> Result<(), Full> {
        let start = self.len;
        fill(self).inspect_err(|_| self.len = start)
    }

    fn key(&mut self, field: u32, wire: WireType) -> Result<(), Full> {
        self.varint(u64::from(field) << 3 | wire as u64)
    }

    fn varint(&mut self, mut value: u64) -> Result<(), Full> {
        let mut bytes = [0; VARINT_MAX];
        let mut len = 0;
        while value >= 0x80 {
            bytes[len] = value as u8 | 0x80;
            value >>= 7;
            len += 1;
        }
        bytes[len] = value as u8;
        self.put(&bytes[..=len])
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), Full> {
        let end = self.len + bytes.len();
        let target = self.bytes[..self.limit].get_mut(self.len..end);
        target.ok_or(Full)?.copy_from_slice(bytes);
        self.len = end;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples from the encoding page of the specification.
    #[test]
    fn matches_the_examples_of_the_specification() {
        let mut bytes = [0xa5; 64];
        let mut out = Writer::new(&mut bytes);
        out.uint(1, 150).unwrap();
        out.text(2, "testing").unwrap();
        out.message(3, |out| out.uint(1, 150)).unwrap();
        out.packed(6, [3, 270, 86_942]).unwrap();
        out.fixed64(7, 1.0_f64.to_bits()).unwrap();
        let expected = [
            &b"\x08\x96\x01"[..],
            b"\x12\x07testing",
            b"\x1a\x03\x08\x96\x01",
            b"\x32\x06\x03\x8e\x02\x9e\xa7\x05",
            b"\x39\x00\x00\x00\x00\x00\x00\xf0\x3f",
        ];
        assert_eq!(out.written(), expected.concat());
    }

    #[test]
    fn a_long_message_has_a_long_length() {
        let mut bytes = [0; 400];
        let mut out = Writer::new(&mut bytes);
        out.message(1, |out| out.bytes(2, &[7; 300])).unwrap();
        assert_eq!(out.written()[..6], [0x0a, 0xaf, 0x02, 0x12, 0xac, 0x02]);
        assert_eq!(out.written()[6..], [7; 300]);
    }

    #[test]
    fn a_field_that_does_not_fit_is_rolled_back() {
        for limit in 0..20 {
            let mut bytes = std::vec![0; limit];
            let mut out = Writer::new(&mut bytes);
            let written = out.message(1, |out| {
                out.text(1, "twelve bytes")?;
                out.uint(2, u64::MAX)
            });
            assert_eq!((written, out.written().len()), (Err(Full), 0), "{limit}");
            assert_eq!(out.uint(1, 1).is_ok(), limit >= 2);
        }
    }

    #[test]
    fn a_repeated_field_can_fill_the_buffer() {
        for limit in 20..400 {
            let mut bytes = std::vec![0; limit];
            let mut out = Writer::new(&mut bytes);
            let mut listed = 0;
            let written = out.message(1, |out| {
                while out.text(2, "item").is_ok() {
                    listed += 1;
                }
                Ok(())
            });
            assert_eq!(written, Ok(()), "{limit}");
            let head = if listed * 6 < 128 { 2 } else { 3 };
            assert_eq!(out.written().len(), head + listed * 6);
            assert!(listed * 6 + 1 + LENGTH_MAX + LENGTH_MAX + 6 >= limit);
        }
    }
}
