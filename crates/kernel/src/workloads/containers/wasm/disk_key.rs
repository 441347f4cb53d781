//! The key that authenticates the compiled code that is cached on disk.
//!
//! The key is derived from the boot setting `disk-key`. Without that setting, a random key is stored in the TPM. The
//! node reads the key from the TPM only when the key is first needed.
//!
//! Invariant: a key in the TPM is never replaced.

use crate::security::measured::boot::RootOfTrust;
use crate::security::measured::request::{KeySlot, TpmExchange, TpmRequest};
use crate::security::{Security, request_tpm};
use crate::subsystem::KernelContext;
use crate::workloads::containers::Lookup;
use hkdf::Hkdf;
use rayos_base::digest::{Digest, HashedBytes};
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, channel};
use rayos_tpm::client::TpmError;
use rayos_transport::cipher;
use sha2::Sha256;

#[derive(Clone, Copy)]
pub(crate) struct DiskKey(Digest);

impl DiskKey {
    pub(crate) fn random(cx: &mut KernelContext) -> Self {
        Self(cx.random_bytes())
    }

    /// Derives a key for one purpose, as the HMAC of `purpose`.
    pub(crate) fn derive(self, purpose: &[u8]) -> Self {
        Self(Hkdf::<Sha256>::extract(Some(&self.0), purpose).0.into())
    }

    /// Returns the authentication tag for data with this digest. The tag proves that this node wrote the data.
    pub(crate) fn tag(self, digest: &Digest) -> [u8; cipher::TAG_BYTES] {
        cipher::seal(&self.derive(digest).0, 0, &[], &mut [])
    }

    /// Returns the bytes before the tag, if the tag is valid.
    pub(crate) fn verify(self, file: &[u8]) -> Option<HashedBytes<'_>> {
        let (bytes, tag) = file.split_last_chunk::<{ cipher::TAG_BYTES }>()?;
        let mut tag = *tag;
        let hashed = HashedBytes::new(bytes);
        let key = self.derive(&hashed.digest());
        cipher::open(&key.0, 0, &[], &mut tag)?;
        Some(hashed)
    }
}

#[derive(Default)]
pub(crate) enum DiskKeyLookup {
    #[default]
    Unneeded,
    /// Waiting for TPM detection, or for the TPM to accept a request.
    Needed,
    /// A TPM request is in flight. The second field is the new key if the request stores one, and `None` if the request
    /// reads the key.
    Requested(Receiver<TpmExchange>, Option<DiskKey>),
    /// The TPM has failed. The key is requested again when the TPM has recovered.
    Unavailable,
    /// The lookup has finished. The key is `None` if the node has neither the setting nor a TPM, or if the TPM has
    /// refused to store or to return the key.
    Done(Option<DiskKey>),
}

impl DiskKeyLookup {
    pub(crate) fn begin(&mut self, cx: &mut KernelContext) {
        if matches!(self, Self::Unneeded) {
            *self = Self::Needed;
            self.step(cx);
        }
    }

    pub(crate) const fn is_pending(&self) -> bool {
        matches!(self, Self::Needed | Self::Requested(..))
    }

    pub(crate) fn is_due(&self) -> bool {
        matches!(self, Self::Requested(receiver, _) if receiver.is_ready())
    }

    pub(crate) const fn key(&self) -> Option<DiskKey> {
        match self {
            Self::Done(key) => *key,
            _ => None,
        }
    }

    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        *self = match self {
            Self::Needed | Self::Unavailable => Self::locate(cx),
            Self::Requested(receiver, new) => match receiver.try_recv() {
                Some(request) => Self::on_response(cx, request.ok(), *new),
                None => return,
            },
            Self::Unneeded | Self::Done(_) => return,
        };
    }

    fn locate(cx: &mut KernelContext) -> Self {
        if let Some(secret) = &cx.boot_view().config.disk_key {
            // Derive the key from both the secret and its fingerprint. The fingerprint is a slow hash of the secret, so
            // it makes guessing the secret slow. But the fingerprint alone might be public: the node publishes the
            // fingerprint of its access token, and the user may have chosen the same secret for both.
            return Self::Done(Some(DiskKey(secret.fingerprint()).derive(secret.expose())));
        }
        let measured = &cx.get::<Security>().measured;
        match measured.root_of_trust() {
            RootOfTrust::Unknown => Self::Needed,
            RootOfTrust::Software(_) if measured.has_tpm_failed() => Self::Unavailable,
            RootOfTrust::Software(_) => Self::Done(None),
            RootOfTrust::Tpm => Self::send_request(cx, None),
        }
    }

    fn send_request(cx: &mut KernelContext, new: Option<DiskKey>) -> Self {
        let request = match new {
            Some(key) => TpmRequest::StoreKey(KeySlot::Disk, key.0),
            None => TpmRequest::LoadKey(KeySlot::Disk),
        };
        let (sender, receiver) = channel();
        match request_tpm(cx, request, sender) {
            Ok(()) => Self::Requested(receiver, new),
            Err(_) => Self::Needed,
        }
    }

    fn on_response(
        cx: &mut KernelContext,
        request: Option<TpmExchange>,
        new: Option<DiskKey>,
    ) -> Self {
        let loaded = request.as_ref().and_then(TpmExchange::key).map(DiskKey);
        match request.as_ref().and_then(TpmExchange::outcome) {
            Some(Ok(_)) => Self::Done(new.or(loaded)),
            Some(Err(error)) if error.is_transient() => Self::Unavailable,
            Some(Err(TpmError::NotStored { .. })) if new.is_none() => {
                let key = DiskKey::random(cx);
                Self::send_request(cx, Some(key))
            }
            Some(Err(error)) => {
                let text = format_args!("no disk key from the TPM: {error}");
                cx.write_log(Level::Error, "containers", text);
                Self::Done(None)
            }
            None => Self::Needed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_bit_or_another_key_is_refused() {
        let [key, other] = [b"a", b"b"].map(|name| DiskKey([7; 32]).derive(name));
        let bytes = [&b"code"[..], &key.tag(&HashedBytes::new(b"code").digest())].concat();
        let read = |key: DiskKey, bytes: &[u8]| key.verify(bytes).map(|it| it.bytes().to_vec());
        assert_eq!(read(key, &bytes), Some(b"code".into()));
        assert_eq!(read(other, &bytes), None);
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!((read(key, &changed), read(key, &bytes[..at])), (None, None));
        }
    }
}
