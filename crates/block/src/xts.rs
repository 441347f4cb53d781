//! XTS-AES-256 (IEEE 1619) for disk sectors.
//!
//! The data unit is 512 bytes on every disk, and the tweak is the sector's number. A torn write therefore leaves each
//! sector old or new, as it does without encryption.

use rayos_base::aes::{Aes256, Block, Direction};
use rayos_base::disk::SECTOR_BYTES;

/// The low terms of the polynomial x^128 + x^7 + x^2 + x + 1.
const POLYNOMIAL: u128 = 0x87;

pub struct Xts {
    data: Aes256,
    tweak: Aes256,
}

impl Xts {
    pub fn new(data_key: &[u8; 32], tweak_key: &[u8; 32]) -> Self {
        Self {
            data: Aes256::new(data_key.into()),
            tweak: Aes256::new(tweak_key.into()),
        }
    }

    /// Encrypts whole sectors, of which the first has the number `first`.
    pub fn encrypt(&self, first: u64, bytes: &mut [u8]) {
        for (sector, number) in bytes.as_chunks_mut().0.iter_mut().zip(first..) {
            self.transform(number, sector, Direction::Encrypt);
        }
    }

    /// Decrypts whole sectors. A sector of zeroes was never written, or was zeroed or discarded, and stays as it is.
    pub fn decrypt(&self, first: u64, bytes: &mut [u8]) {
        for (sector, number) in bytes.as_chunks_mut().0.iter_mut().zip(first..) {
            if *sector != [0; SECTOR_BYTES] {
                self.transform(number, sector, Direction::Decrypt);
            }
        }
    }

    fn transform(&self, number: u64, sector: &mut [u8; SECTOR_BYTES], direction: Direction) {
        let initial = self.tweak.encrypt_block(u128::from(number).to_le_bytes());
        let add_tweaks = |blocks: &mut [Block]| {
            let mut tweak = u128::from_le_bytes(initial);
            for block in blocks {
                *block = (u128::from_le_bytes(*block) ^ tweak).to_le_bytes();
                tweak = (tweak << 1) ^ ((tweak >> 127) * POLYNOMIAL);
            }
        };
        let (blocks, _) = sector.as_chunks_mut();
        add_tweaks(blocks);
        self.data.apply(direction, blocks);
        add_tweaks(blocks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::digest::{Hex, parse_hex};

    /// Checks the first and the last block of the vectors 10 to 14 of annex B.
    #[test]
    fn matches_the_vectors_of_ieee_1619() {
        let [data, tweak] = [
            "2718281828459045235360287471352662497757247093699959574966967627",
            "3141592653589793238462643383279502884197169399375105820974944592",
        ]
        .map(|digits| parse_hex(digits, &mut [0; 32]).unwrap().try_into().unwrap());
        let xts = Xts::new(&data, &tweak);
        let plaintext: [u8; SECTOR_BYTES] = core::array::from_fn(|at| at as u8);
        for (number, ends) in [
            (
                0xff,
                "1c3b3a102f770386e4836c99e370cf9b c4f36ffda9fcea70b9c6e693e148c151",
            ),
            (
                0xffff,
                "77a31251618a15e6b92d1d66dffe7b50 a4f9e27b42af8100cb9d59cef9645803",
            ),
            (
                0xff_ffff,
                "e387aaa58ba483afa7e8eb469778317e 2263a1eef52dd6888c309f5a7d712826",
            ),
            (
                0xffff_ffff,
                "bf53d2dade78e822a4d949a9bc6766b0 4c82f335abb152c4a93411373aaa8220",
            ),
            (
                0xff_ffff_ffff,
                "64497e5a831e4a932c09be3e5393376d d609d273ad5b0d59631c531f6a0a57b9",
            ),
        ] {
            let mut sector = plaintext;
            xts.encrypt(number, &mut sector);
            assert_eq!(
                format!("{} {}", Hex(&sector[..16]), Hex(&sector[496..])),
                ends
            );
            xts.decrypt(number, &mut sector);
            assert_eq!(sector, plaintext);
        }
    }
}
