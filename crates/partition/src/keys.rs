//! The master key of a node's encrypted disks, and the header that stores it.
//!
//! Each key slot holds the master key, XORed with a pad that HKDF derives from one secret and the master key's id. A
//! pad thus never covers two keys, and the id shows whether a secret was right. Secrets must be too long to guess.

use alloc::vec::Vec;
use core::fmt;
use hkdf::Hkdf;
use rayos_base::digest::{DIGEST_BYTES, Digest, Hex, parse_hex, sha256};
use rayos_base::disk::BLOCK_BYTES;
use rayos_block::xts::Xts;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

const MAGIC: &[u8; 16] = b"RAYOS KEYS 1\0\0\0\0";
/// One for the running kernel, and one for an update or new boot settings.
const TPM_SLOTS_MAX: usize = 2;

type Key = [u8; 32];

fn derive(salt: &[u8], secret: &[u8], purpose: &str) -> Key {
    let mut key = Key::default();
    let expanded = Hkdf::<Sha256>::new(Some(salt), secret).expand(purpose.as_bytes(), &mut key);
    invariant!(expanded.is_ok(), "HKDF yields one digest");
    key
}

fn key_id(master: &Key) -> Digest {
    derive(MAGIC, master, "id")
}

fn add_pad(key: &Key, id: &Digest, secret: &[u8]) -> Key {
    let pad = derive(id, secret, "key slot");
    core::array::from_fn(|at| key[at] ^ pad[at])
}

#[derive(Clone, Copy)]
pub struct RecoveryKey(pub [u8; 16]);

impl RecoveryKey {
    /// Makes the key look like the setting `disk-key`, whose value is redacted wherever a command line is recorded.
    pub const PREFIX: &str = "recovery-disk-key=";

    pub fn parse(word: &str) -> Option<Self> {
        let digits = word.strip_prefix(Self::PREFIX)?.replace('-', "");
        parse_hex(&digits, &mut [0; 16])?.try_into().ok().map(Self)
    }
}

impl fmt::Display for RecoveryKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups = [Self::PREFIX, "-", "-", "-"].iter().zip(self.0.chunks(4));
        groups.try_for_each(|(before, group)| write!(f, "{before}{}", Hex(group)))
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct WrappedKey(Key);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct TpmSlot {
    /// The slot's secret, as the TPM has sealed it.
    pub sealed: Vec<u8>,
    pub key: WrappedKey,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct KeySlots {
    id: Digest,
    pub recovery: WrappedKey,
    /// The slot of the boot setting `disk-key`.
    pub setting: Option<WrappedKey>,
    pub tpm: Vec<TpmSlot>,
}

impl KeySlots {
    /// Returns the keys if `secret` is that of `slot`.
    pub fn open(&self, slot: &WrappedKey, secret: &[u8]) -> Option<DiskKeys> {
        let master = add_pad(&slot.0, &self.id, secret);
        (key_id(&master) == self.id).then(|| DiskKeys {
            master,
            slots: self.clone(),
            boot_slot: self.tpm.iter().find(|it| it.key == *slot).cloned(),
        })
    }

    /// Says what opens the disk at boot.
    pub const fn describe(&self) -> &'static str {
        match (self.tpm.len(), &self.setting) {
            (0, None) => "every boot needs the recovery key",
            (0, Some(_)) => "the setting disk-key opens it, not a TPM",
            (1, _) => "sealed to the TPM",
            _ => "sealed to the TPM for this boot and the next",
        }
    }
}

/// The master key and its slots, which all encrypted disks of a node share.
#[derive(Clone)]
pub struct DiskKeys {
    master: Key,
    pub slots: KeySlots,
    /// The TPM slot sealed to the running kernel and its settings.
    pub boot_slot: Option<TpmSlot>,
}

impl DiskKeys {
    pub fn new(master: Key, recovery: RecoveryKey) -> Self {
        let id = key_id(&master);
        let recovery = WrappedKey(add_pad(&master, &id, &recovery.0));
        Self {
            master,
            slots: KeySlots {
                id,
                recovery,
                setting: None,
                tpm: Vec::new(),
            },
            boot_slot: None,
        }
    }

    pub fn wrap(&self, secret: &[u8]) -> WrappedKey {
        WrappedKey(add_pad(&self.master, &self.slots.id, secret))
    }

    pub(crate) fn opens(&self, header: &KeyHeader) -> bool {
        self.slots.id == header.slots.id
    }

    /// The key for the one file whose contents have this digest.
    pub fn file_key(&self, digest: &Digest) -> [u8; 32] {
        derive(digest, &self.master, "file")
    }

    pub(crate) fn cipher(&self, header: &KeyHeader) -> Xts {
        let key = |purpose| derive(&header.salt.to_le_bytes(), &self.master, purpose);
        Xts::new(&key("xts data"), &key("xts tweak"))
    }
}

/// One block: the magic, these fields in postcard's format, padding, and a SHA-256 of all that.
#[derive(Clone, Serialize, Deserialize)]
pub struct KeyHeader {
    /// Gives each disk its own XTS key.
    pub(crate) salt: u64,
    pub(crate) slots: KeySlots,
}

impl KeyHeader {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let (body, checksum) = bytes.get(..BLOCK_BYTES)?.split_last_chunk()?;
        let fields = body
            .strip_prefix(MAGIC)
            .filter(|_| sha256(&[body]) == *checksum)?;
        let header: Self = postcard::from_bytes(fields).ok()?;
        // The bound on the size leaves room to write the slots back.
        let fits = |it: &TpmSlot| it.sealed.len() <= BLOCK_BYTES / 4;
        (header.slots.tpm.len() <= TPM_SLOTS_MAX && header.slots.tpm.iter().all(fits))
            .then_some(header)
    }

    pub(crate) fn emit(&self, bytes: &mut [u8]) {
        let (body, checksum) = bytes[..BLOCK_BYTES].split_at_mut(BLOCK_BYTES - DIGEST_BYTES);
        body.fill(0);
        body[..MAGIC.len()].copy_from_slice(MAGIC);
        let fits = postcard::to_slice(self, &mut body[MAGIC.len()..]).is_ok();
        invariant!(fits, "the key slots fit into a block");
        checksum.copy_from_slice(&sha256(&[body]));
    }
}
