//! The key that authenticates the compiled code that is cached on disk.
//!
//! The key is derived from the boot setting `disk-key`. Without that setting, a random key is stored in the TPM. The
//! node reads the key from the TPM only when the key is first needed.
//!
//! Invariant: a key in the TPM is never replaced.

use crate::security::measured::boot::RootOfTrust;
use crate::security::measured::request::{KeySlot, TpmExchange, TpmRequest};
use crate::security::{Security, request_tpm};
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::images::layers;
use crate::workloads::containers::{Containers, Lookup};
use hkdf::Hkdf;
use rayos_base::digest::{Digest, HashedBytes};
use rayos_base::log::Level;
use rayos_base::oneshot::channel;
use rayos_tpm::client::TpmError;
use rayos_transport::cipher;
use sha2::Sha256;

#[derive(Clone, Copy)]
pub(crate) struct DiskKey(Digest);

impl DiskKey {
    fn random(cx: &mut KernelContext) -> Self {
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
pub(crate) struct DiskKeys {
    /// The key to use, once a lookup has finished.
    settled: Option<DiskKey>,
    /// A random key that is used in place of the disk key if the node has no disk key. It lets the node still cache
    /// code, and send cached code to other nodes. The key is lost at the next boot, and the cached code then becomes
    /// invalid.
    boot_key: Option<DiskKey>,
}

/// The TPM has failed, but may recover.
struct TpmUnavailable;

/// Returns the key that authenticates the machine code which `compiler` has produced for `module`.
pub(super) async fn cache_key(cx: &mut TaskContext, compiler: &Digest, module: &Digest) -> DiskKey {
    let key = disk_key(cx).await;
    key.derive(b"code").derive(compiler).derive(module)
}

async fn disk_key(cx: &mut TaskContext) -> DiskKey {
    // Without the lock, two tasks could each find no key in the TPM, and store different ones.
    let _lock = layers::lock(cx, "disk key").await;
    if let Some(key) = cx.with(|cx, _| cx.get::<Containers>().disk_keys.settled) {
        return key;
    }

    let found = look_up(cx).await;
    cx.with(|cx, _| {
        let random = DiskKey::random(cx);
        let keys = &mut cx.get_mut::<Containers>().disk_keys;
        let boot_key = *keys.boot_key.get_or_insert(random);
        match found {
            Ok(key) => *keys.settled.insert(key.unwrap_or(boot_key)),
            Err(TpmUnavailable) => boot_key,
        }
    })
}

/// Returns `None` if the node has neither the setting nor a TPM, or if the TPM refuses to store or to return the key.
async fn look_up(cx: &mut TaskContext) -> Result<Option<DiskKey>, TpmUnavailable> {
    if let Some(secret) = cx.with(|cx, _| cx.boot_view().config.disk_key.clone()) {
        // Derive the key from both the secret and its fingerprint. The fingerprint is a slow hash of the secret, so it
        // makes guessing the secret slow. But the fingerprint alone might be public: the node publishes the fingerprint
        // of its access token, and the user may have chosen the same secret for both.
        return Ok(Some(DiskKey(secret.fingerprint()).derive(secret.expose())));
    }

    let Some(mut exchange) = ask_tpm(cx, TpmRequest::LoadKey(KeySlot::Disk)).await? else {
        return Ok(None);
    };
    let mut key = exchange.key().map(DiskKey);
    if let Some(Err(TpmError::NotStored { .. })) = exchange.outcome() {
        let new = cx.with(|cx, _| DiskKey::random(cx));
        let stored = ask_tpm(cx, TpmRequest::StoreKey(KeySlot::Disk, new.0)).await?;
        exchange = stored.ok_or(TpmUnavailable)?;
        key = Some(new);
    }

    match exchange.outcome().ok_or(TpmUnavailable)? {
        Ok(_) => Ok(key),
        Err(error) if error.is_transient() => Err(TpmUnavailable),
        Err(error) => {
            let text = format_args!("no disk key from the TPM: {error}");
            cx.with(|cx, _| cx.write_log(Level::Error, "containers", text));
            Ok(None)
        }
    }
}

/// Waits until the TPM has been detected and has room for `request`. Returns its answer, or `None` if there is no TPM.
async fn ask_tpm(
    cx: &mut TaskContext,
    request: TpmRequest,
) -> Result<Option<TpmExchange>, TpmUnavailable> {
    let submitted = cx.poll_each_tick(|cx| {
        let measured = &cx.get::<Security>().measured;
        match measured.root_of_trust() {
            RootOfTrust::Unknown => None,
            RootOfTrust::Software(_) if measured.has_tpm_failed() => Some(Err(TpmUnavailable)),
            RootOfTrust::Software(_) => Some(Ok(None)),
            RootOfTrust::Tpm => {
                let (sender, receiver) = channel();
                request_tpm(cx, request.clone(), sender).ok()?;
                Some(Ok(Some(receiver)))
            }
        }
    });
    match submitted.await? {
        Some(receiver) => receiver.await.map(Some).map_err(|_| TpmUnavailable),
        None => Ok(None),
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
