//! Key files, and the encryption of a repository's files.
//!
//! A file is a version byte, a random salt, and its length and LZ4 block under ChaCha20-Poly1305. The salt gives each
//! file its own key, so no nonce is needed. The name is authenticated, so one file cannot pass for another.

use crate::{FILE_BYTES_MAX, Result};
use alloc::string::String;
use alloc::{vec, vec::Vec};
use rayos_base::digest::{Digest, parse_hex};
use rayos_config::{Kind, Resource};
use rayos_peer::cipher;
use serde::{Deserialize, Serialize};

pub(crate) const VERSION: u8 = 5;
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

#[derive(Clone, Copy)]
pub struct RepositoryKey(pub Digest);

impl RepositoryKey {
    /// HMAC-SHA-256 with a separate key for each purpose.
    fn mac(self, purpose: &str, data: &[u8]) -> Digest {
        let hmac = |key: Digest, data| hkdf::Hkdf::<sha2::Sha256>::extract(Some(&key), data).0;
        hmac(hmac(self.0, purpose.as_bytes()).into(), data).into()
    }

    /// A hash that nobody without the key can match against known data, or find collisions for.
    pub(crate) fn hash(self, purpose: &str, data: &[u8]) -> u128 {
        let mac = self.mac(purpose, data);
        u128::from_be_bytes(core::array::from_fn(|index| mac[index]))
    }

    pub(crate) fn seal(self, name: &str, salt: Digest, plain: &[u8]) -> Option<Vec<u8>> {
        let mut file = [&[VERSION], &salt[..], &(plain.len() as u32).to_le_bytes()].concat();
        let start = file.len();
        let block_bytes_max = lz4_flex::block::get_maximum_output_size(plain.len());
        file.resize(start + block_bytes_max + cipher::TAG_BYTES, 0);
        let block_bytes = lz4_flex::compress_into(plain, &mut file[start..]).ok()?;
        file.truncate(start + block_bytes);
        let (header, body) = file.split_at_mut(HEADER_BYTES);
        let tag = cipher::seal(&self.mac("file", header), 0, name.as_bytes(), body);
        file.extend(tag);
        (file.len().max(plain.len()) <= FILE_BYTES_MAX).then_some(file)
    }

    pub(crate) fn open(self, name: &str, mut file: Vec<u8>) -> Option<Vec<u8>> {
        let (header, body) = file.split_at_mut_checked(HEADER_BYTES)?;
        let body = cipher::open(&self.mac("file", header), 0, name.as_bytes(), body)?;
        let (length, block) = body.split_first_chunk().filter(|_| header[0] == VERSION)?;
        let length = u32::from_le_bytes(*length) as usize;
        let mut plain = vec![0; length.min(FILE_BYTES_MAX)];
        (lz4_flex::decompress_into(block, &mut plain).ok()? == length).then_some(plain)
    }
}
