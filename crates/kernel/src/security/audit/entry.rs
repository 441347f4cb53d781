//! An entry of the audit trail, and its encoding for the hash chain.

use super::short::ShortText;
use super::vocabulary::{Kind, Level, Outcome, Verb};
use crate::security::limits::{AUDIT_OBJECT_MAX, AUDIT_TEXT_MAX};
use core::fmt::Write;
use rayos_base::digest::{Digest, sha256};
use rayos_base::fixed::{Text, Vec};
use rayos_base::subject::Subject;
use rayos_base::time::Instant;

pub type AuditObject = ShortText<AUDIT_OBJECT_MAX>;
pub type AuditText = ShortText<AUDIT_TEXT_MAX>;

/// Immutable once it is in the chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AuditEntry {
    /// Sequence number since boot, from 0.
    pub number: u64,
    pub at: Instant,
    /// Number of occurrences; repeats share an entry.
    pub times: u32,
    pub level: Level,
    pub kind: Kind,
    pub subject: Subject,
    pub verb: Verb,
    pub outcome: Outcome,
    /// The target of the action.
    pub object: AuditObject,
    pub text: AuditText,
}

/// A point of the chain: the number of entries before it, and the hash after the last of
/// them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChainLink {
    pub entries: u64,
    pub hash: Digest,
}

/// Domain separator of the genesis hash.
const LABEL: &[u8] = b"rayos audit trail";
pub const ENCODED_BYTES_MAX: usize = 20 + 5 * 16 + 2 + AUDIT_OBJECT_MAX + AUDIT_TEXT_MAX;
const _: () = assert!(size_of::<AuditEntry>() + size_of::<Digest>() <= 192);

/// An unambiguous encoding: two different entries never have the same bytes.
pub type Encoding = Vec<u8, ENCODED_BYTES_MAX>;

impl AuditEntry {
    /// Encodes three little-endian numbers, then seven strings, each prefixed with a length byte. External verifiers
    /// rely on this format.
    pub fn encode(&self) -> Encoding {
        let mut subject = Text::<16>::new();
        // Writing to a `Text` never fails, and every subject name fits.
        let _ = write!(subject, "{}", self.subject);
        let texts = [
            self.level.name(),
            self.kind.name(),
            &subject,
            self.verb.name(),
            self.object.as_str(),
            self.outcome.name(),
            self.text.as_str(),
        ];
        let mut bytes = Encoding::new();
        let mut put = |part: &[u8]| {
            let result = bytes.extend_from_slice(part);
            invariant!(result.is_ok(), "an entry is longer than planned");
        };
        put(&self.number.to_le_bytes());
        put(&self.at.as_nanos().to_le_bytes());
        put(&self.times.to_le_bytes());
        for text in texts {
            put(&[text.len() as u8]);
            put(text.as_bytes());
        }
        bytes
    }

    /// The chain's hash after this entry, given the hash before it.
    pub fn chain_hash(&self, previous: &Digest) -> Digest {
        sha256(&[previous, &self.encode()])
    }
}

impl ChainLink {
    /// The point before the first entry. `boot` is a secret of this boot, so the trails of two
    /// boots differ.
    pub fn genesis(boot: &[u8]) -> Self {
        Self {
            entries: 0,
            hash: sha256(&[LABEL, boot]),
        }
    }

    /// The point after an entry.
    pub const fn after(entry: &AuditEntry, hash: Digest) -> Self {
        Self {
            entries: entry.number + 1,
            hash,
        }
    }
}
