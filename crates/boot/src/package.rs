//! The signed header of an update.
//!
//! The body follows it: the kernel's file, a [`BundleIndex`], and the files that the index lists.

use crate::{BundleIndex, BundledFile, Digest, field, record, sha256};
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};

const MAGIC: &[u8; 16] = b"RAYOS PACKAGE 1\0";
const SIGNED_BYTES: usize = 160;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UpdatePackage {
    /// The length and the SHA-256 of the kernel's file.
    pub bytes: u64,
    pub digest: Digest,
    /// Digest of the kernel's code, as in the event log.
    pub code: Digest,
    /// ASCII, padded with zeros.
    pub(crate) name: [u8; Self::NAME_BYTES],
    pub(crate) body_bytes: u64,
    pub index_digest: Digest,
    /// The Ed25519 signature of the other fields.
    pub(crate) signature: [u8; 64],
}

impl UpdatePackage {
    pub const NAME_BYTES: usize = 32;
    pub const HEADER_BYTES: usize = SIGNED_BYTES + 64;

    pub fn sign(
        kernel: &[u8],
        index: &BundleIndex,
        code: Digest,
        name: &str,
        secret: &[u8; 32],
    ) -> Self {
        let mut package = Self {
            bytes: kernel.len() as u64,
            digest: sha256(kernel),
            code,
            name: record(&[name.as_bytes()]),
            body_bytes: kernel.len() as u64 + index.bytes_before(BundledFile::ALL.len()),
            index_digest: index.digest(),
            signature: [0; 64],
        };
        let signed = &package.to_bytes()[..SIGNED_BYTES];
        package.signature = SigningKey::from_bytes(secret).sign(signed).to_bytes();
        package
    }

    /// The length of all that follows the header. A slot holds these bytes unchanged.
    pub const fn body_bytes(&self) -> u64 {
        self.body_bytes
    }

    /// The update's name, up to the first byte that is not printable.
    pub fn name(&self) -> &str {
        let printable = self.name.iter().take_while(|it| it.is_ascii_graphic());
        str::from_utf8(&self.name[..printable.count()]).unwrap_or_default()
    }

    /// The digest of the header, which covers the whole update.
    pub fn id(&self) -> Digest {
        sha256(&self.to_bytes())
    }

    pub fn is_signed_by(&self, key: &[u8; 32]) -> bool {
        let signed = &self.to_bytes()[..SIGNED_BYTES];
        VerifyingKey::from_bytes(key)
            .and_then(|key| key.verify_strict(signed, &Signature::from_bytes(&self.signature)))
            .is_ok()
    }

    /// Parses a header without verifying it.
    pub fn parse(header: &[u8; Self::HEADER_BYTES]) -> Option<Self> {
        header.starts_with(MAGIC).then(|| Self {
            bytes: u64::from_le_bytes(field(header, 16)),
            digest: field(header, 24),
            code: field(header, 56),
            name: field(header, 88),
            body_bytes: u64::from_le_bytes(field(header, 120)),
            index_digest: field(header, 128),
            signature: field(header, SIGNED_BYTES),
        })
    }

    pub fn to_bytes(&self) -> [u8; Self::HEADER_BYTES] {
        let bytes = self.bytes.to_le_bytes();
        record(&[
            MAGIC,
            &bytes,
            &self.digest,
            &self.code,
            &self.name,
            &self.body_bytes.to_le_bytes(),
            &self.index_digest,
            &self.signature,
        ])
    }
}
