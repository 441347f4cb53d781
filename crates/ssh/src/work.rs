//! Public-key operations, packaged to run on another core.

use crate::exchange::KexOutput;
use crate::keys::Fingerprint;
use alloc::boxed::Box;

pub struct CryptoJob(pub(crate) Box<dyn FnOnce() -> OperationResult + Send>);

/// The result of `CryptoJob`, to pass to `Connection::on_outcome`.
pub struct CryptoResult(pub(crate) OperationResult);

pub(crate) enum OperationResult {
    Exchanged(Option<Box<KexOutput>>),
    /// The key, and whether the signature is valid.
    Verified(Fingerprint, bool),
}

impl CryptoJob {
    pub fn run(self) -> CryptoResult {
        CryptoResult((self.0)())
    }
}
