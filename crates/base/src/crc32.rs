//! CRC-32 (IEEE 802.3), as used by partition tables.

static TABLE: [u32; 256] = crate::crc32c::tables(0xedb8_8320)[0];

pub fn crc32(bytes: &[u8]) -> u32 {
    let step = |value: u32, byte: &u8| (value >> 8) ^ TABLE[usize::from(value as u8 ^ byte)];
    !bytes.iter().fold(u32::MAX, step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_standard_check_value() {
        assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
        assert_eq!(crc32(b""), 0);
    }
}
