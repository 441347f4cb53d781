//! The hash algorithms of a TPM's banks, by their TCG numbers.

use crate::digest::sha256;
use sha1::Sha1;
use sha2::{Sha384, Sha512};

/// The length of the longest digest.
pub const DIGEST_BYTES_MAX: usize = 64;

crate::named_enum! {
    /// An algorithm that this kernel can compute (TCG Algorithm Registry, 6.1).
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum HashAlgorithm {
        Sha1 => "sha1",
        Sha256 => "sha256",
        Sha384 => "sha384",
        Sha512 => "sha512",
    }
}

impl HashAlgorithm {
    pub const fn id(self) -> u16 {
        match self {
            Self::Sha1 => 0x0004,
            Self::Sha256 => 0x000b,
            Self::Sha384 => 0x000c,
            Self::Sha512 => 0x000d,
        }
    }

    pub fn from_id(id: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|algorithm| algorithm.id() == id)
    }

    pub const fn digest_len(self) -> usize {
        match self {
            Self::Sha1 => 20,
            Self::Sha256 => 32,
            Self::Sha384 => 48,
            Self::Sha512 => 64,
        }
    }

    /// Hashes the concatenation of `parts`.
    pub fn hash(self, parts: &[&[u8]]) -> AnyDigest {
        fn hash_with<D: sha2::Digest>(parts: &[&[u8]], digest: &mut [u8]) {
            let mut hasher = D::new();
            parts.iter().for_each(|part| hasher.update(part));
            digest.copy_from_slice(&hasher.finalize());
        }
        let mut bytes = [0; DIGEST_BYTES_MAX];
        let digest = &mut bytes[..self.digest_len()];
        match self {
            Self::Sha1 => hash_with::<Sha1>(parts, digest),
            Self::Sha256 => digest.copy_from_slice(&sha256(parts)),
            Self::Sha384 => hash_with::<Sha384>(parts, digest),
            Self::Sha512 => hash_with::<Sha512>(parts, digest),
        }
        AnyDigest {
            bytes,
            length: self.digest_len() as u8,
        }
    }
}

/// A digest of any of the algorithms.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnyDigest {
    bytes: [u8; DIGEST_BYTES_MAX],
    length: u8,
}

impl AnyDigest {
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::Hex;
    use std::string::ToString;

    #[test]
    fn matches_the_standard_test_vectors() {
        let text =
            |algorithm: HashAlgorithm| Hex(algorithm.hash(&[b"ab", b"c"]).as_bytes()).to_string();
        assert_eq!(
            text(HashAlgorithm::Sha1),
            "a9993e364706816aba3e25717850c26c9cd0d89d"
        );
        assert_eq!(
            text(HashAlgorithm::Sha256),
            Hex(&sha256(&[b"abc"])).to_string()
        );
        assert!(text(HashAlgorithm::Sha384).starts_with("cb00753f45a35e8bb5a03d699ac65007"));
        assert!(text(HashAlgorithm::Sha512).starts_with("ddaf35a193617abacc417349ae204131"));
        for algorithm in HashAlgorithm::ALL {
            assert_eq!(text(algorithm).len(), 2 * algorithm.digest_len());
            assert_eq!(HashAlgorithm::from_id(algorithm.id()), Some(algorithm));
        }
    }
}
