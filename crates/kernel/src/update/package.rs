//! The output of `cargo xtask update`: a signed header, then the kernel.

use alloc::string::String;
use ed25519_dalek::{Signature, VerifyingKey};
use rayos_base::digest::Digest;
use rayos_drivers::controller::printable;

const MAGIC: &[u8; 16] = b"RAYOS PACKAGE 1\0";
const SIGNED_BYTES: usize = MAGIC.len() + 8 + 32 + 32 + UpdatePackage::NAME_BYTES;
pub const NO_UPDATE: &str = "the file is not an update; make one with cargo xtask update";

pub struct UpdatePackage {
    /// The length and the SHA-256 of the kernel's file.
    pub bytes: u64,
    pub digest: Digest,
    /// Digest of the kernel's code, as in the event log.
    pub code: Digest,
    pub name: String,
}

impl UpdatePackage {
    pub const NAME_BYTES: usize = 32;
    pub const HEADER_BYTES: usize = SIGNED_BYTES + 64;

    pub fn open(header: &[u8; Self::HEADER_BYTES], key: &[u8; 32]) -> Result<Self, &'static str> {
        let (signed, signature) = header.split_at(SIGNED_BYTES);
        let package = Self::parse(signed).ok_or(NO_UPDATE)?;
        let key =
            VerifyingKey::from_bytes(key).map_err(|_| "update-key is not a valid Ed25519 key")?;
        let verified =
            Signature::from_slice(signature).and_then(|it| key.verify_strict(signed, &it));
        verified
            .map(|()| package)
            .map_err(|_| "the update is not signed with the key in update-key")
    }

    fn parse(signed: &[u8]) -> Option<Self> {
        let (bytes, rest) = signed.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (digest, rest) = rest.split_first_chunk()?;
        let (code, rest) = rest.split_first_chunk()?;
        Some(Self {
            bytes: u64::from_le_bytes(*bytes),
            digest: *digest,
            code: *code,
            name: Self::name_of(rest.first_chunk()?),
        })
    }

    pub fn name_of(padded: &[u8; Self::NAME_BYTES]) -> String {
        printable(padded.iter().copied())
    }
}
