//! The hash algorithms of PCR banks.

use rayos_base::digest::{self, Hex};
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha384, Sha512};

rayos_base::named_enum! {
    /// A hash algorithm, named as in tpm2-tools.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Bank {
        Sha1 = 0x0004 => "sha1",
        Sha256 = 0x000b => "sha256",
        Sha384 = 0x000c => "sha384",
        Sha512 = 0x000d => "sha512",
    }
}

impl Bank {
    /// Returns the algorithm's ID in the TCG registry.
    pub fn algorithm_id(self) -> u16 {
        self as u16
    }

    pub fn from_algorithm_id(number: u16) -> Option<Bank> {
        Bank::ALL
            .into_iter()
            .find(|bank| bank.algorithm_id() == number)
    }

    pub fn digest_len(self) -> usize {
        match self {
            Bank::Sha1 => 20,
            Bank::Sha256 => 32,
            Bank::Sha384 => 48,
            Bank::Sha512 => 64,
        }
    }

    /// Hashes the concatenation of `parts`.
    pub fn hash(self, parts: &[&[u8]]) -> Vec<u8> {
        fn of<D: Digest>(parts: &[&[u8]]) -> Vec<u8> {
            let mut hasher = D::new();
            parts.iter().for_each(|part| hasher.update(part));
            hasher.finalize().to_vec()
        }
        match self {
            Bank::Sha1 => of::<Sha1>(parts),
            Bank::Sha256 => of::<Sha256>(parts),
            Bank::Sha384 => of::<Sha384>(parts),
            Bank::Sha512 => of::<Sha512>(parts),
        }
    }
}

pub fn sha256(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

/// Encodes bytes as lower-case hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    Hex(bytes).to_string()
}

/// Decodes hexadecimal of either case; `None` for an odd length or an invalid digit.
pub fn parse_hex(text: &str) -> Option<Vec<u8>> {
    digest::parse_hex(text, &mut vec![0; text.len() / 2]).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_bank_hashes_to_its_own_size_and_is_found_by_number_and_name() {
        for bank in Bank::ALL {
            assert_eq!(bank.hash(&[b"abc"]).len(), bank.digest_len());
            assert_eq!(Bank::from_algorithm_id(bank.algorithm_id()), Some(bank));
            assert_eq!(Bank::parse(bank.name()), Some(bank));
        }
        assert_eq!(Bank::from_algorithm_id(0x12), None);
    }

    #[test]
    fn hashes_are_those_of_the_standard() {
        let known = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(hex(&sha256(b"abc")), known);
        assert_eq!(hex(&Bank::Sha256.hash(&[b"a", b"bc"])), known);
        let known = "a9993e364706816aba3e25717850c26c9cd0d89d";
        assert_eq!(hex(&Bank::Sha1.hash(&[b"abc"])), known);
    }

    #[test]
    fn digits_come_back_as_their_bytes() {
        assert_eq!(parse_hex("00aBff"), Some(vec![0, 0xab, 0xff]));
        for bad in ["0", "0g", "é"] {
            assert_eq!(parse_hex(bad), None, "{bad}");
        }
    }
}
