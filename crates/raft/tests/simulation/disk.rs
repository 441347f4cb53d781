//! A node's simulated disk: its log, the entries observed in it, and its snapshot files.

use crate::checks::{SafetyChecker, extend_chain};
use rayos_base::prng::Prng;
use rayos_raft::{
    FileOperation, FileRequest, Index, RaftRecord, STORED_CHUNK_BYTES, SnapshotError, Term,
};
use rayos_wal::{LogModel, Lsn};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Term and index.
pub type Position = (Term, Index);

#[derive(Default)]
pub struct Disk {
    pub log: LogModel,
    /// The last LSN of the flush in progress.
    pub flushing: Option<Lsn>,
    /// Term and chain hash of each stored entry.
    pub entries: BTreeMap<Index, (Term, u64)>,
    /// The chunks of the files by slot and number, and those that survive a power cut.
    chunks: BTreeMap<(u8, u32), Rc<Vec<u8>>>,
    durable_chunks: BTreeMap<(u8, u32), Rc<Vec<u8>>>,
}

impl Disk {
    /// Carries out a request, which fails now and then.
    pub fn serve(&mut self, request: FileRequest, prng: &mut Prng, ignores_flushes: bool) {
        if prng.one_in(300) {
            return request.complete(Err(SnapshotError));
        }
        let slot = request.slot();
        match request.operation {
            FileOperation::Read(number) => {
                let stored = self.chunks.get(&(slot, number));
                return request.complete(Ok(stored.map_or(&[], |it| it)));
            }
            FileOperation::Write(number, _) => {
                let mut stored = vec![0; STORED_CHUNK_BYTES];
                request.emit(&mut stored);
                self.chunks.insert((slot, number), stored.into());
            }
            FileOperation::Flush if ignores_flushes => {}
            FileOperation::Flush => self.durable_chunks = self.chunks.clone(),
            FileOperation::Delete => {
                self.chunks.retain(|key, _| key.0 != slot);
                self.durable_chunks.retain(|key, _| key.0 != slot);
            }
        }
        request.complete(Ok(&[]));
    }

    /// Checks that the file of the last snapshot record is complete. Earlier files may be gone.
    fn check_file(&self) -> Result<(), String> {
        let records = self.log.records().filter(|(_, it)| it[1] >= 4);
        let Some(Ok(RaftRecord::Snapshot(end))) = records.last().map(|it| RaftRecord::parse(it.1))
        else {
            return Ok(());
        };
        let Some((id, _)) = end.file else {
            return Ok(());
        };
        let is_own = |stored: &&Rc<Vec<u8>>| stored.starts_with(&id.to_le_bytes());
        if self.chunks.values().filter(is_own).count() == end.chunks as usize {
            Ok(())
        } else {
            Err(format!("the file of snapshot {} is incomplete", end.at))
        }
    }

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
        let durable = self.log.durable().last_lsn().0;
        let last = self.log.last_lsn().0;
        self.flushing = None;
        self.log
            .crash(Lsn(durable + prng.below(last - durable + 1)));
        self.chunks = self.durable_chunks.clone();
        self.check_file()?;
        self.entries.clear();
        let log = std::mem::take(&mut self.log);
        let read = log
            .records()
            .try_for_each(|(_, record)| self.observe(record, checks));
        self.log = log;
        read
    }
}
