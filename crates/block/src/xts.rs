//! XTS-AES-256 (IEEE 1619) for disk sectors.
//!
//! The data unit is 512 bytes on every disk, and the tweak is the sector's number. A torn write therefore leaves each
//! sector old or new, as it does without encryption.

use rayos_base::aes::{Aes256, Block, Direction};
use rayos_base::disk::SECTOR_BYTES;

/// The low terms of the polynomial x^128 + x^7 + x^2 + x + 1.
const POLYNOMIAL: u128 = 0x87;
/// The sectors that share two calls of AES, which is much faster with many blocks at once.
const BATCH_SECTORS: usize = 8;

type Sector = [u8; SECTOR_BYTES];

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
        self.transform(first, bytes.as_chunks_mut().0, Direction::Encrypt);
    }

    /// Decrypts whole sectors. A sector of zeroes was never written, or was zeroed or discarded, and stays as it is.
    pub fn decrypt(&self, mut first: u64, bytes: &mut [u8]) {
        let (sectors, _) = bytes.as_chunks_mut::<SECTOR_BYTES>();
        for written in sectors.split_mut(|it| *it == [0; SECTOR_BYTES]) {
            self.transform(first, written, Direction::Decrypt);
            first += written.len() as u64 + 1;
        }
    }

    fn transform(&self, mut first: u64, sectors: &mut [Sector], direction: Direction) {
        for batch in sectors.chunks_mut(BATCH_SECTORS) {
            let mut tweaks: [Block; BATCH_SECTORS] =
                core::array::from_fn(|at| (u128::from(first) + at as u128).to_le_bytes());
            self.tweak
                .apply(Direction::Encrypt, &mut tweaks[..batch.len()]);
            add_tweaks(batch, &tweaks);
            self.data
                .apply(direction, batch.as_flattened_mut().as_chunks_mut().0);
            add_tweaks(batch, &tweaks);
            first += batch.len() as u64;
        }
    }
}

/// `tweaks` has the tweak of the first block of each sector.
fn add_tweaks(sectors: &mut [Sector], tweaks: &[Block]) {
    for (sector, initial) in sectors.iter_mut().zip(tweaks) {
        let mut tweak = u128::from_le_bytes(*initial);
        let blocks: &mut [Block] = sector.as_chunks_mut().0;
        for block in blocks {
            *block = (u128::from_le_bytes(*block) ^ tweak).to_le_bytes();
            tweak = (tweak << 1) ^ ((tweak >> 127) * POLYNOMIAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::digest::{Hex, parse_hex};

    #[test]
    fn a_sector_does_not_depend_on_its_neighbours() {
        let xts = Xts::new(&[1; 32], &[2; 32]);
        let mut plaintext = [[7; SECTOR_BYTES]; 2 * BATCH_SECTORS + 3];
        let mut together = plaintext;
        xts.encrypt(5, together.as_flattened_mut());
        for (at, mut alone) in plaintext.into_iter().enumerate() {
            xts.encrypt(5 + at as u64, &mut alone);
            assert_eq!(alone, together[at]);
        }
        for hole in [0, 3, 4] {
            plaintext[hole].fill(0);
            together[hole].fill(0);
        }
        xts.decrypt(5, together.as_flattened_mut());
        assert_eq!(together, plaintext);
    }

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
