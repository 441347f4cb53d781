//! Decodes the Huffman code of HPACK (RFC 7541, 5.2).
//!
//! The Huffman code is canonical. Its codes count up in order of length and then of symbol, so the code lengths alone
//! define it.

use alloc::vec::Vec;

const SHORTEST: usize = 5;
const LONGEST: usize = 30;

/// The code length in bits for each byte value (RFC 7541, appendix B).
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28,
    28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5,
    5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7,
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6,
    6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22,
    23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22,
    21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20,
    22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19,
    21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22,
    22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
];

struct Code {
    /// The symbols, sorted by code. The last symbol, end-of-string, is left out because no string may contain it.
    symbols: [u8; 256],
    /// For each bit length, the exclusive upper bound of the codes of that length or less.
    ends: [u32; LONGEST + 1],
    /// For each length: how many codes have that length or less.
    counts: [u32; LONGEST + 1],
}

static CODE: Code = {
    let mut code = Code {
        symbols: [0; 256],
        ends: [0; LONGEST + 1],
        counts: [0; LONGEST + 1],
    };
    let mut length = SHORTEST;
    let mut next = 0;
    let mut count = 0;
    while length <= LONGEST {
        let mut symbol = 0;
        while symbol < LENGTHS.len() {
            if LENGTHS[symbol] as usize == length {
                code.symbols[count as usize] = symbol as u8;
                count += 1;
                next += 1;
            }
            symbol += 1;
        }
        code.ends[length] = next;
        code.counts[length] = count;
        next <<= 1;
        length += 1;
    }
    code
};

pub(crate) fn decode(bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
    out.reserve(bytes.len() * 8 / SHORTEST);
    // The lowest `count` bits are not decoded yet, and the next code has at least `length` bits.
    let mut bits = 0u64;
    let mut count = 0;
    let mut length = SHORTEST;
    for byte in bytes {
        bits = bits << 8 | u64::from(*byte);
        count += 8;
        while length <= count {
            let value = (bits >> (count - length)) as u32;
            let end = *CODE.ends.get(length)?;
            if value >= end {
                length += 1;
                continue;
            }
            out.push(CODE.symbols[(CODE.counts[length] - (end - value)) as usize]);
            count -= length;
            bits &= (1 << count) - 1;
            length = SHORTEST;
        }
    }
    // Valid padding is at most seven bits, all ones.
    (count < 8 && bits == (1 << count) - 1).then_some(())
}
