//! Stores a node's secret key in the TPM, or on disk if there is no TPM.

use super::NotaryRecord;
use crate::security::measured::request::{TpmExchange, TpmRequest};
use crate::security::request_tpm;
use crate::subsystem::KernelContext;
use ed25519_dalek::SigningKey;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, channel};
use rayos_pbft::PublicKey;
use rayos_wal::Lsn;

#[derive(Clone)]
pub struct NotaryKey {
    pub key: SigningKey,
    pub is_in_tpm: bool,
    /// LSN of the key's latest record.
    pub record: Lsn,
}

impl NotaryKey {
    pub const fn new(key: SigningKey, is_in_tpm: bool, record: Lsn) -> Self {
        Self {
            key,
            is_in_tpm,
            record,
        }
    }

    pub fn public_key(&self) -> PublicKey {
        self.key.verifying_key().to_bytes()
    }

    /// The log record for this key.
    pub fn to_record(&self) -> NotaryRecord {
        if self.is_in_tpm {
            NotaryRecord::KeyInTpm(self.public_key())
        } else {
            NotaryRecord::Key(self.key.to_bytes())
        }
    }
}

pub(super) fn submit(
    cx: &mut KernelContext,
    request: TpmRequest,
) -> Result<Receiver<TpmExchange>, Failure> {
    let (sender, receiver) = channel();
    request_tpm(cx, request, sender)?;
    Ok(receiver)
}

/// Checks that the TPM request succeeded.
pub(super) fn check_outcome(request: &TpmExchange) -> Result<(), Failure> {
    match request.outcome() {
        Some(Ok(_)) => Ok(()),
        Some(Err(error)) => Err(error.into()),
        None => Err("there is no TPM".into()),
    }
}

/// Extracts the secret key from the TPM's response and checks it against `public`.
pub(super) fn unseal(request: &TpmExchange, public: &PublicKey) -> Result<SigningKey, Failure> {
    check_outcome(request)?;
    let key = request.key().map(|key| SigningKey::from_bytes(&key));
    let key = key.filter(|key| key.verifying_key().to_bytes() == *public);
    key.ok_or_else(|| "the TPM has another key: this disk is from another machine".into())
}
