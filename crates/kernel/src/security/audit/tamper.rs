//! Corrupts the trail on purpose, to test that verification notices.

use super::AuditTrail;
use super::chain::SealedEntry;
use super::entry::{AuditEntry, AuditText};
use crate::security::limits::AUDIT_ENTRIES_MAX;

/// The ways to corrupt an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tamper {
    /// Changes its text.
    Change,
    Drop,
    /// Swaps it with the next entry (the last one with the one before).
    Reorder,
    /// Inserts a forged entry with the same number before it.
    Insert,
    /// Changes its text and all hashes from there on, as an attacker who can write kernel memory could.
    Rewrite,
}

impl AuditTrail {
    pub fn tamper(&mut self, tamper: Tamper, number: u64) -> Result<(), &'static str> {
        let entries = &mut self.chain.entries;
        let is_match = |sealed: &SealedEntry| sealed.entry.number == number;
        let index = entries.iter().position(is_match);
        let index = index.ok_or("no entry with that number in memory; see audit tail")?;
        match tamper {
            Tamper::Change | Tamper::Rewrite => {
                entries[index].entry.text = AuditText::new("nothing happened");
                if tamper == Tamper::Rewrite {
                    self.chain.seal_from(index);
                }
            }
            Tamper::Drop => drop(entries.remove(index)),
            Tamper::Reorder if entries.len() < 2 => {
                return Err("there is only one entry; nothing to swap it with");
            }
            Tamper::Reorder => {
                let other = if index + 1 < entries.len() {
                    index + 1
                } else {
                    index - 1
                };
                entries.swap(index, other);
            }
            Tamper::Insert if entries.len() == AUDIT_ENTRIES_MAX => {
                return Err("the trail in memory is full; use change, drop or reorder");
            }
            Tamper::Insert => {
                let genuine = entries[index];
                let text = AuditText::new("this never happened");
                let entry = AuditEntry {
                    text,
                    ..genuine.entry
                };
                let hash = entry.chain_hash(&genuine.hash);
                entries.insert(index, SealedEntry { entry, hash });
            }
        }
        self.verification.restart();
        Ok(())
    }
}
