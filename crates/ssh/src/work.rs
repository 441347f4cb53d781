//! Public-key operations, packaged to run on another core.

use crate::exchange::KexOutput;
use crate::keys::Fingerprint;
use alloc::boxed::Box;

pub struct Work(pub(crate) Box<dyn FnOnce() -> OperationResult + Send>);

/// The result of `Work`, to pass to `Connection::on_outcome`.
pub struct Outcome(pub(crate) OperationResult);

pub(crate) enum OperationResult {
    Exchanged(Option<Box<KexOutput>>),
    /// The key, and whether the signature is valid.
    Verified(Fingerprint, bool),
}

impl Work {
    pub fn run(self) -> Outcome {
        Outcome((self.0)())
    }
}
