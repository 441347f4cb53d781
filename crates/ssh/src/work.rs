//! Public-key operations, packaged to run on another core.

use crate::exchange::{KexInput, KexOutput};
use crate::keys::{Fingerprint, HostKey, UserKey};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub struct Work(pub(crate) Box<Operation>);

/// The result of `Work`, to pass to `Connection::on_outcome`.
pub struct Outcome(pub(crate) OperationResult);

pub(crate) enum Operation {
    Exchange(KexInput, Arc<HostKey>),
    Verify {
        blob: Vec<u8>,
        algorithm: String,
        message: Vec<u8>,
        signature: Vec<u8>,
    },
}

pub(crate) enum OperationResult {
    Exchanged(Option<Box<KexOutput>>),
    /// The key, and whether the signature is valid.
    Verified(Fingerprint, bool),
}

impl Work {
    pub fn run(self) -> Outcome {
        Outcome(match *self.0 {
            Operation::Exchange(input, host) => {
                OperationResult::Exchanged(input.compute(&host).map(Box::new))
            }
            Operation::Verify {
                blob,
                algorithm,
                message,
                signature,
            } => {
                let key = UserKey::parse(&blob).ok().flatten();
                let verified = key.and_then(|key| key.verify(&algorithm, &message, &signature));
                OperationResult::Verified(Fingerprint::of(&blob), verified.is_some())
            }
        })
    }
}
