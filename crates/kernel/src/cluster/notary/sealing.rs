//! A node's secret key: in the TPM if there is one, else on the disk.

use super::record::Own;
use crate::security::ask_tpm;
use crate::security::measured::request::{Request, TpmRequest};
use crate::subsystem::Around;
use ed25519_dalek::SigningKey;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Answer, question};
use rayos_pbft::PublicKey;
use rayos_wal::{Log, Lsn};

#[derive(Clone)]
pub struct Secret {
    pub key: SigningKey,
    pub is_in_tpm: bool,
    /// The newest record with it.
    pub record: Lsn,
}

impl Secret {
    /// Before others see the public key. `None` if the log takes nothing now.
    pub fn write(key: SigningKey, is_in_tpm: bool, log: &mut Log) -> Option<Self> {
        let mut secret = Self {
            key,
            is_in_tpm,
            record: Lsn(0),
        };
        secret.record = log.append(&secret.own().bytes()).ok()?;
        Some(secret)
    }

    pub fn public(&self) -> PublicKey {
        self.key.verifying_key().to_bytes()
    }

    /// What the disk has of it.
    pub fn own(&self) -> Own {
        match self.is_in_tpm {
            true => Own::KeyInTpm(self.public()),
            false => Own::Key(self.key.to_bytes()),
        }
    }
}

pub fn ask(around: &mut Around, wanted: TpmRequest) -> Result<Answer<Request>, Failure> {
    let (reply, answer) = question();
    ask_tpm(around, wanted, reply)?;
    Ok(answer)
}

/// Did the TPM keep the key?
pub fn is_stored(request: &Request) -> Result<(), Failure> {
    match request.outcome() {
        Some(Ok(_)) => Ok(()),
        Some(Err(error)) => Err(Failure::new(format_args!("{error}"))),
        None => Err("there is no TPM".into()),
    }
}

/// The key with that public half, from the TPM's answer.
pub fn unseal(request: &Request, public: &PublicKey) -> Result<SigningKey, Failure> {
    is_stored(request)?;
    let key = request.key().map(|key| SigningKey::from_bytes(&key));
    let key = key.filter(|key| key.verifying_key().to_bytes() == *public);
    key.ok_or_else(|| "the TPM has another key: this disk is from another machine".into())
}
