//! The public-key arithmetic of a connection, as a value that another core can compute.

use crate::exchange::{Agreement, Question};
use crate::keys::{Fingerprint, HostKey, UserKey};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub struct Work(pub(crate) Box<Problem>);

/// For `Connection::on_outcome`.
pub struct Outcome(pub(crate) Solution);

pub(crate) enum Problem {
    Exchange(Question, Arc<HostKey>),
    Verify {
        blob: Vec<u8>,
        algorithm: String,
        message: Vec<u8>,
        signature: Vec<u8>,
    },
}

pub(crate) enum Solution {
    Exchanged(Option<Box<Agreement>>),
    /// The key, and whether the signature is its.
    Verified(Fingerprint, bool),
}

impl Work {
    pub fn run(self) -> Outcome {
        Outcome(match *self.0 {
            Problem::Exchange(question, host) => {
                Solution::Exchanged(question.answer(&host).map(Box::new))
            }
            Problem::Verify {
                blob,
                algorithm,
                message,
                signature,
            } => {
                let key = UserKey::parse(&blob).ok().flatten();
                let verified = key.and_then(|key| key.verify(&algorithm, &message, &signature));
                Solution::Verified(Fingerprint::of(&blob), verified.is_some())
            }
        })
    }
}
