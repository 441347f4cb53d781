//! Safety invariants, checked from outside the nodes.

use crate::disk::Position;
use rayos_raft::{EntryPayload, Member, Term};
use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

#[derive(Default)]
pub struct SafetyChecker {
    leaders: BTreeMap<Term, Member>,
    /// For each entry ever stored, a hash of the log up to and including it.
    chains: HashMap<Position, u64>,
    /// The applied entries, starting at index 1. Each is paired with the term of the node that applied it first.
    committed: Vec<((Term, u64), Term)>,
}

/// Extends the hash chain by one entry.
pub fn extend_chain(before: u64, term: Term, content: &EntryPayload) -> u64 {
    let mut hasher = DefaultHasher::new();
    (before, term).hash(&mut hasher);
    match content {
        EntryPayload::Noop => {}
        // The rest is zero padding.
        EntryPayload::Data(data) => (data.len(), &data[..data.len().min(64)]).hash(&mut hasher),
        EntryPayload::Members(members) => format!("{members:?}").hash(&mut hasher),
    }
    hasher.finish()
}

impl SafetyChecker {
    /// Election safety: at most one leader per term.
    pub fn on_leader(&mut self, term: Term, member: Member) -> Result<bool, String> {
        match self.leaders.insert(term, member) {
            None => Ok(true),
            Some(before) if before == member => Ok(false),
            Some(before) => Err(format!(
                "term {term} has two leaders: {before:?}, {member:?}"
            )),
        }
    }

    /// Log matching: entries with the same term and index have the same entries before them.
    pub fn on_entry(&mut self, position: Position, chain: u64) -> Result<(), String> {
        if *self.chains.entry(position).or_insert(chain) == chain {
            Ok(())
        } else {
            Err(format!("two logs differ before entry {position:?}"))
        }
    }

    pub fn chain_hash_at(&self, position: Position) -> Option<u64> {
        self.chains.get(&position).copied()
    }

    /// State machine safety: all nodes apply the same entry at each index.
    pub fn on_applied(&mut self, own: Term, at: Position, chain: u64) -> Result<(), String> {
        let (term, index) = at;
        if index == self.committed.len() as u64 + 1 {
            self.committed.push(((term, chain), own));
        }
        match self.committed.get(index as usize - 1) {
            Some((before, _)) if *before == (term, chain) => Ok(()),
            _ => Err(format!("two nodes applied different entries at {index}")),
        }
    }

    /// Checks that a snapshot equals the state produced by applying the entries it covers.
    pub fn on_snapshot(&self, index: u64, chain: u64) -> Result<(), String> {
        match self.committed.get(index as usize - 1) {
            Some(((_, expected), _)) if *expected == chain => Ok(()),
            _ => Err(format!("the snapshot at {index} has another state")),
        }
    }

    /// Checks leader completeness: a leader must have all entries that were committed in earlier terms.
    ///
    /// The entries before `first` are in the leader's snapshot. `log` gives the chain hashes of the entries on its
    /// disk.
    pub fn check_leader(
        &self,
        term: Term,
        first: u64,
        log: &BTreeMap<u64, (Term, u64)>,
    ) -> Result<(), String> {
        let committed = (1..).zip(&self.committed).skip(first as usize - 1);
        let mut earlier = committed.filter(|(_, (_, known))| *known < term);
        match earlier.find(|(index, (entry, _))| log.get(index) != Some(entry)) {
            None => Ok(()),
            Some((index, _)) => Err(format!("a leader lacks the committed entry {index}")),
        }
    }
}
