//! CRC-32C (Castagnoli), as used by iSCSI and ext4 to detect corruption.

use crate::acceleration::{self, Instructions};

/// Lookup tables for processing eight bytes at a time.
static TABLES: [[u32; 256]; 8] = tables(0x82f6_3b78);

/// Builds the lookup tables for a reversed polynomial. The first one processes a single byte.
pub(crate) const fn tables(polynomial: u32) -> [[u32; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut value = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            value = (value >> 1) ^ (polynomial & (value & 1).wrapping_neg());
            bit += 1;
        }
        tables[0][byte] = value;
        byte += 1;
    }
    let mut table = 1;
    while table < 8 {
        let mut byte = 0;
        while byte < 256 {
            let before: u32 = tables[table - 1][byte];
            tables[table][byte] = (before >> 8) ^ tables[0][(before & 0xff) as usize];
            byte += 1;
        }
        table += 1;
    }
    tables
}

pub fn crc32c(bytes: &[u8]) -> u32 {
    extend(0, bytes)
}

/// Continues the checksum `crc` over `bytes`.
pub fn extend(crc: u32, bytes: &[u8]) -> u32 {
    extend_with(acceleration::chosen(), crc, bytes)
}

pub(crate) fn extend_with(with: &Instructions, crc: u32, bytes: &[u8]) -> u32 {
    let (chunks, rest) = bytes.as_chunks();
    let mut value = with.crc32c.unwrap_or(update_by_folding)(!crc, chunks);
    for byte in rest {
        value = (value >> 8) ^ TABLES[0][usize::from(value as u8 ^ byte)];
    }
    !value
}

/// Reduces all but the last four words by x^209 + x^144 + x^54 + x^39 + x^14 + 1, which needs no table.
///
/// That is a multiple of the generator (Russell, "Chorba", 2024), so the checksum stays the same if a set bit is cleared
/// and the bits 65, 155, 170, 195 and 209 places after it are flipped.
fn update_by_folding(value: u32, chunks: &[[u8; 8]]) -> u32 {
    let ([groups @ .., last], rest) = chunks.as_chunks::<4>() else {
        return update_by_tables(value, chunks);
    };
    let fold = |flips: [u64; 4], chunk: [u8; 8]| {
        let word = u64::from_le_bytes(chunk) ^ flips[0];
        [
            flips[1] ^ (word << 1),
            flips[2] ^ (word >> 63) ^ (word << 27) ^ (word << 42),
            flips[3] ^ (word >> 37) ^ (word >> 22) ^ (word << 3) ^ (word << 17),
            (word >> 61) ^ (word >> 47),
        ]
    };
    let mut flips = [value.into(), 0, 0, 0];
    for &[a, b, c, d] in groups {
        flips = fold(fold(fold(fold(flips, a), b), c), d);
    }
    let last = [0, 1, 2, 3].map(|at| (u64::from_le_bytes(last[at]) ^ flips[at]).to_le_bytes());
    update_by_tables(update_by_tables(0, &last), rest)
}

fn update_by_tables(mut value: u32, chunks: &[[u8; 8]]) -> u32 {
    for chunk in chunks {
        let word = u64::from_le_bytes(*chunk) ^ u64::from(value);
        // Written out, because iterators are not inlined in the `quick` build.
        value = TABLES[7][word as u8 as usize]
            ^ TABLES[6][(word >> 8) as u8 as usize]
            ^ TABLES[5][(word >> 16) as u8 as usize]
            ^ TABLES[4][(word >> 24) as u8 as usize]
            ^ TABLES[3][(word >> 32) as u8 as usize]
            ^ TABLES[2][(word >> 40) as u8 as usize]
            ^ TABLES[1][(word >> 48) as u8 as usize]
            ^ TABLES[0][(word >> 56) as usize];
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 3720, B.4.
    #[test]
    fn matches_the_rfc_test_vectors() {
        assert_eq!(crc32c(&[0; 32]), 0x8a91_36aa);
        assert_eq!(crc32c(&[0xff; 32]), 0x62a8_ab43);
        let rising: [u8; 32] = core::array::from_fn(|index| index as u8);
        assert_eq!(crc32c(&rising), 0x46dd_794e);
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c(b""), 0);
    }

    #[test]
    fn folding_agrees_with_the_tables() {
        let mut prng = crate::prng::Prng::new(1);
        let words = [(); 512].map(|()| prng.next_u64().to_le_bytes());
        for count in 0..=words.len() {
            let value = prng.next_u64() as u32;
            let words = &words[..count];
            assert_eq!(
                update_by_folding(value, words),
                update_by_tables(value, words)
            );
        }
    }

    #[test]
    fn incremental_checksum_equals_one_shot_checksum() {
        let bytes: [u8; 61] = core::array::from_fn(|index| (index * 7) as u8);
        for cut in 0..bytes.len() {
            let (front, back) = bytes.split_at(cut);
            assert_eq!(extend(crc32c(front), back), crc32c(&bytes));
        }
    }
}
