//! The records of several replicas in one WAL, and their replay.
//!
//! A record of any shard but the first consists of version 3, a kind, the replica ID (4 bytes) and a Raft record. An
//! *image* is a copy of all the replica's records, and is valid only once it is complete.

use crate::{AppendRecordFn, RaftRecovery, SnapshotFiles};
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::sorted::SortedMap;
use rayos_wal::{Durable, Lsn};

const VERSION: u8 = 3;
const PLAIN: u8 = 0;
/// Record kind of an image; combined with the two flags below.
const IMAGE: u8 = 1;
const BEGINS: u8 = 2;
const ENDS: u8 = 4;

pub struct SharedLog<'a> {
    pub append: &'a mut AppendRecordFn<'a>,
    pub durable: Durable,
    pub used_percent: u64,
}

impl SharedLog<'_> {
    pub fn write_record(&mut self, replica_id: u32, parts: &[&[u8]]) -> Option<Lsn> {
        self.write(PLAIN, replica_id, parts)
    }

    pub fn write_image_record(
        &mut self,
        replica_id: u32,
        record: &[u8],
        is_first: bool,
        is_last: bool,
    ) -> Option<Lsn> {
        let begins = if is_first { BEGINS } else { 0 };
        let ends = if is_last { ENDS } else { 0 };
        self.write(IMAGE | begins | ends, replica_id, &[record])
    }

    fn write(&mut self, kind: u8, replica_id: u32, parts: &[&[u8]]) -> Option<Lsn> {
        if (kind, replica_id) == (PLAIN, 0) {
            return (self.append)(parts);
        }
        let mut header = Vec::new();
        WireWriter::new(&mut header, VERSION)
            .u8(kind)
            .u32(replica_id);
        let with_header = [&[&header[..]], parts].concat();
        (self.append)(&with_header)
    }
}

/// State replayed from the log, by replica ID. The first shard has ID 0.
#[derive(Default)]
pub struct RecoveredReplicas {
    pub files: SnapshotFiles,
    pub replicas: SortedMap<u32, RaftRecovery>,
    images: SortedMap<u32, (Lsn, RaftRecovery)>,
    pub first_needed_from: Lsn,
}

impl RecoveredReplicas {
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), DecodeError> {
        let (kind, replica_id, record) = match WireReader::new(record, VERSION) {
            Ok(mut reader) => (reader.u8()?, reader.u32()?, reader.rest()),
            Err(_) => (PLAIN, 0, record),
        };
        let empty = || RaftRecovery::new(self.files.clone());
        if kind == PLAIN {
            return self
                .replicas
                .entry(replica_id)
                .or_insert_with(empty)
                .replay(lsn, record);
        }
        if kind & BEGINS != 0 {
            self.images.insert(replica_id, (lsn, empty()));
        }
        // Ignore an image whose start was truncated from the log, because later records supersede it.
        if let Some((begin, mut image)) = self.images.remove(&replica_id) {
            image.replay(begin, record)?;
            if kind & ENDS == 0 {
                self.images.insert(replica_id, (begin, image));
            } else {
                self.replicas.insert(replica_id, image);
            }
        }
        Ok(())
    }

    /// The node numbers of the first shard's members.
    pub fn member_nodes(&self) -> impl Iterator<Item = u8> {
        let first = self.replicas.get(&0).into_iter();
        let members = first.flat_map(|it| it.membership().member_configs());
        members.map(|it| it.member.node.0)
    }

    /// Ends the replay, and returns the first shard's state.
    pub fn take_first_shard(&mut self) -> RaftRecovery {
        let first = self.replicas.remove(&0);
        let first = first.unwrap_or_else(|| RaftRecovery::new(self.files.clone()));
        self.first_needed_from = first.oldest_needed_lsn();
        self.images.clear();
        first
    }

    pub fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }
}
