//! Key files, and the encryption of a repository's files and blobs.
//!
//! Each is a version byte, a random salt, and its length and LZ4 block under ChaCha20-Poly1305. The salt gives each its
//! own key, so no nonce is needed. A file's name or a blob's ID is authenticated, so one cannot pass for another.

use crate::{FILE_BYTES_MAX, Result};
use alloc::string::String;
use alloc::{vec, vec::Vec};
use rayos_base::digest::{Digest, parse_hex, sha256};
use rayos_config::{Kind, Resource};
use rayos_transport::cipher;
use serde::{Deserialize, Serialize};

pub(crate) const VERSION: u8 = 7;
const HEADER_BYTES: usize = 1 + size_of::<Digest>();

/// The secrets of a target. Those that are not known are empty.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct KeyFile {
    pub backup_key: String,
    pub access_key: String,
    pub secret_key: String,
}

impl Resource for KeyFile {
    const KIND: Kind = Kind::named("backup-key").secret();
}

impl KeyFile {
    /// Takes the values of `NAME = VALUE` pairs. Other text is ignored, so that a saved answer is a valid file.
    pub fn merge(&mut self, file: &[u8]) -> Result {
        let text = String::from_utf8_lossy(file);
        let mut rest = &*text;
        let mut is_found = false;
        while let Some((before, after)) = rest.split_once('=') {
            rest = after;
            let field = match before.split_whitespace().last() {
                Some("backup_key") => &mut self.backup_key,
                Some("access_key" | "aws_access_key_id") => &mut self.access_key,
                Some("secret_key" | "aws_secret_access_key") => &mut self.secret_key,
                _ => continue,
            };
            *field = after.split_whitespace().next().unwrap_or_default().into();
            is_found = true;
        }
        let error = "the file has no line backup_key = ..., access_key = ... or secret_key = ...";
        if is_found { Ok(()) } else { Err(error.into()) }
    }

    pub fn repository_key(&self) -> Result<RepositoryKey> {
        let mut key = Digest::default();
        match parse_hex(&self.backup_key, &mut key).map(<[u8]>::len) {
            Some(32) => Ok(RepositoryKey(key)),
            _ => Err("no backup_key of 64 hexadecimal digits; add --key FILE".into()),
        }
    }
}

/// Stands for the contents of a blob.
pub(crate) type BlobId = [u8; 16];

#[derive(Clone, Copy)]
pub struct RepositoryKey(pub Digest);

impl RepositoryKey {
    /// HMAC-SHA-256.
    fn derive(self, purpose: &[u8]) -> Digest {
        let (key, _) = hkdf::Hkdf::<sha2::Sha256>::extract(Some(&self.0), purpose);
        key.into()
    }

    /// A hash that nobody without the key can match against known data, or find collisions for. Half of the digest is
    /// dropped, which rules out length extension.
    pub(crate) fn hash(self, purpose: &str, data: &[u8]) -> BlobId {
        let digest = sha256(&[&self.derive(purpose.as_bytes()), data]);
        core::array::from_fn(|index| digest[index])
    }

    /// Like `hash`, as a number.
    pub(crate) fn hash_u64(self, purpose: &str, data: &[u8]) -> u64 {
        u128::from_le_bytes(self.hash(purpose, data)) as u64
    }

    /// Returns `None` if `plain` is too large.
    pub(crate) fn seal(self, name: &[u8], salt: Digest, plain: &[u8]) -> Option<Vec<u8>> {
        let mut file = [&[VERSION], &salt[..], &(plain.len() as u32).to_le_bytes()].concat();
        let start = file.len();
        let block_bytes_max = lz4_flex::block::get_maximum_output_size(plain.len());
        file.resize(start + block_bytes_max + cipher::TAG_BYTES, 0);
        let block_bytes = lz4_flex::block::compress_into(plain, &mut file[start..]).ok()?;
        file.truncate(start + block_bytes);

        let (header, body) = file.split_at_mut(HEADER_BYTES);
        let tag = cipher::seal(&self.derive(header), 0, name, body);
        file.extend(tag);
        (file.len().max(plain.len()) <= FILE_BYTES_MAX).then_some(file)
    }

    /// Returns `None` if the file is damaged.
    pub(crate) fn open(self, name: &[u8], mut file: Vec<u8>) -> Option<Vec<u8>> {
        let (header, body) = file.split_at_mut_checked(HEADER_BYTES)?;
        if header[0] != VERSION {
            return None;
        }
        let body = cipher::open(&self.derive(header), 0, name, body)?;

        let (length, block) = body.split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        let mut plain = vec![0; length.min(FILE_BYTES_MAX)];
        (lz4_flex::block::decompress_into(block, &mut plain).ok()? == length).then_some(plain)
    }
}
