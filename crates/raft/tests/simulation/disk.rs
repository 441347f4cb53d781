//! A node's simulated disk log, and the entries observed in it.

use crate::checks::{SafetyChecker, extend_chain};
use rayos_base::prng::Prng;
use rayos_raft::{Index, RaftRecord, Term};
use rayos_wal::{LogModel, Lsn};
use std::collections::BTreeMap;

/// Term and index.
pub type Position = (Term, Index);

#[derive(Default)]
pub struct Disk {
    pub log: LogModel,
    /// The last LSN of the flush in progress.
    pub flushing: Option<Lsn>,
    /// Term and chain hash of each stored entry.
    pub entries: BTreeMap<Index, (Term, u64)>,
}

impl Disk {
    pub fn append(&mut self, record: &[u8], checks: &mut SafetyChecker) -> Result<Lsn, String> {
        self.observe(record, checks)?;
        Ok(self.log.append(record))
    }

    fn observe(&mut self, record: &[u8], checks: &mut SafetyChecker) -> Result<(), String> {
        match RaftRecord::parse(record).map_err(|why| why.to_string())? {
            RaftRecord::Entries { first, entries } => {
                self.entries.split_off(&first);
                for (index, entry) in (first..).zip(entries) {
                    let position = (entry.term, index);
                    let before = match index {
                        1 => Some(0),
                        _ => self.entries.get(&(index - 1)).map(|(_, chain)| *chain),
                    };
                    let linked =
                        before.map(|before| extend_chain(before, entry.term, &entry.payload));
                    // After a snapshot or at the start of a compacted log, use the hash recorded earlier.
                    let chain = linked.or_else(|| checks.chain_hash_at(position));
                    let chain = chain.ok_or(format!("entry {position:?} comes from nowhere"))?;
                    checks.on_entry(position, chain)?;
                    self.entries.insert(index, (entry.term, chain));
                }
            }
            RaftRecord::Snapshot(end) => {
                if end.replaces_log {
                    self.entries.clear();
                }
                let position = (end.at.term, end.at.index);
                let chain = checks
                    .chain_hash_at(position)
                    .ok_or("a snapshot of nothing")?;
                self.entries.insert(end.at.index, (end.at.term, chain));
            }
            _ => {}
        }
        Ok(())
    }

    /// Starts to flush all appended records.
    pub fn start_flush(&mut self) -> Option<Lsn> {
        let last = self.log.last_lsn();
        if self.flushing.is_some() || self.log.durable().covers(last) {
            return None;
        }
        self.flushing = Some(last);
        Some(last)
    }

    pub fn end_flush(&mut self) {
        if let Some(through) = self.flushing.take() {
            self.log.flush(through);
        }
    }

    /// Simulates a power cut: truncates the unflushed tail at a random point.
    pub fn crash(&mut self, prng: &mut Prng, checks: &mut SafetyChecker) -> Result<(), String> {
        let (durable, last) = (self.log.durable().last_lsn().0, self.log.last_lsn().0);
        self.flushing = None;
        self.log
            .crash(Lsn(durable + prng.below(last - durable + 1)));
        self.entries.clear();
        let log = std::mem::take(&mut self.log);
        let read = log
            .records()
            .try_for_each(|(_, record)| self.observe(record, checks));
        self.log = log;
        read
    }
}
