//! Corrupts the trail on purpose, to test that verification notices.

use super::AuditTrail;
use super::chain::Sealed;
use super::entry::{Entry, Sentence};
use rayos_base::limits::AUDIT_ENTRIES_MAX;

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
    /// Changes its text and all hashes from there on, as whoever writes the kernel's memory can.
    Rewrite,
}

impl AuditTrail {
    pub fn tamper(&mut self, tamper: Tamper, number: u64) -> Result<(), &'static str> {
        let kept = &mut self.chain.kept;
        let is_it = |sealed: &Sealed| sealed.entry.number == number;
        let index = kept.iter().position(is_it);
        let index = index.ok_or("no entry with that number in memory; see audit tail")?;
        match tamper {
            Tamper::Change | Tamper::Rewrite => {
                kept[index].entry.text = Sentence::new("nothing happened");
                if tamper == Tamper::Rewrite {
                    self.chain.seal_from(index);
                }
            }
            Tamper::Drop => drop(kept.remove(index)),
            Tamper::Reorder if kept.len() < 2 => {
                return Err("there is only one entry; nothing to swap it with");
            }
            Tamper::Reorder => {
                let other = if index + 1 < kept.len() {
                    index + 1
                } else {
                    index - 1
                };
                kept.swap(index, other);
            }
            Tamper::Insert if kept.len() == AUDIT_ENTRIES_MAX => {
                return Err("the trail in memory is full; use change, drop or reorder");
            }
            Tamper::Insert => {
                let genuine = kept[index];
                let text = Sentence::new("this never happened");
                let entry = Entry {
                    text,
                    ..genuine.entry
                };
                let hash = entry.hash_behind(&genuine.hash);
                kept.insert(index, Sealed { entry, hash });
            }
        }
        self.verification.start_over();
        Ok(())
    }
}
