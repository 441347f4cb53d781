//! Planted bugs: a wrapper around a node breaks one guarantee of `Raft`.
//!
//! They show that the simulation would detect such bugs, without putting bugs into `Raft` itself.

use crate::disk::Disk;
use rayos_raft::{
    EntryPayload, LogPosition, NodeId, Persisted, Raft, RaftMessage, RaftMessageBody, RaftRecord,
    RaftRole, Vote,
};
use rayos_wal::{LogModel, Lsn};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    VotesAreNotStored,
    FlushesAreIgnored,
    EntriesAreAcknowledgedBeforeTheyAreStored,
    OlderTermsAreCommittedByCounting,
    IncompleteLogsWinElections,
    VotesCountTwice,
    EntriesAreNotCompared,
    ReadsSkipQuorum,
    WritesAreAcknowledgedAtOnce,
    SnapshotLacksAnEntry,
    FilesAreNotFlushed,
    EmptyDisksKeepTheirIdentity,
    LeasesTrustWildClocks,
}

impl Bug {
    /// All planted bugs, each with a seed known to expose it.
    pub const ALL: [(Self, u64); 13] = [
        (Self::VotesAreNotStored, 3),
        (Self::FlushesAreIgnored, 0),
        (Self::EntriesAreAcknowledgedBeforeTheyAreStored, 58),
        (Self::OlderTermsAreCommittedByCounting, 21),
        (Self::IncompleteLogsWinElections, 0),
        (Self::VotesCountTwice, 167),
        (Self::EntriesAreNotCompared, 3),
        (Self::ReadsSkipQuorum, 13),
        (Self::WritesAreAcknowledgedAtOnce, 0),
        (Self::SnapshotLacksAnEntry, 8),
        (Self::FilesAreNotFlushed, 7),
        (Self::EmptyDisksKeepTheirIdentity, 7),
        (Self::LeasesTrustWildClocks, 777),
    ];

    /// A replacement for `record`, or `None` to leave it unchanged.
    pub fn on_record(self, record: &[u8]) -> Option<Vec<u8>> {
        match (self, RaftRecord::parse(record)) {
            (Self::VotesAreNotStored, Ok(RaftRecord::Vote { identity, .. })) => {
                let vote = Vote::default();
                let mut changed = Vec::new();
                RaftRecord::Vote { identity, vote }.emit(&mut changed);
                Some(changed)
            }
            _ => None,
        }
    }

    pub fn on_send(self, raft: &Raft, message: &mut RaftMessage) {
        match (self, &mut message.body) {
            (
                Self::EntriesAreAcknowledgedBeforeTheyAreStored,
                RaftMessageBody::AppendResponse(appended),
            ) => {
                let nothing = LogModel::default().durable();
                if let Some(durable) = Persisted::if_durable(appended.verified, Lsn(0), nothing) {
                    appended.stored = durable;
                }
            }
            (Self::OlderTermsAreCommittedByCounting, RaftMessageBody::AppendEntries(append)) => {
                append.commit = append.commit.max(majority_index(raft));
                // A new leader's no-op entry would nearly always mask the bug, so delay the no-op until another entry
                // follows.
                append.entries.pop_if(|entry| {
                    entry.term == message.term && entry.payload == EntryPayload::Noop
                });
            }
            (Self::IncompleteLogsWinElections, RaftMessageBody::RequestVote { last, .. }) => {
                *last = LogPosition {
                    term: message.term,
                    index: 1 << 40,
                };
            }
            _ => {}
        }
    }

    /// The messages that the node receives instead of this one.
    pub fn on_receive(
        self,
        raft: &Raft,
        disk: &Disk,
        from: NodeId,
        bytes: &[u8],
    ) -> Vec<(NodeId, Vec<u8>)> {
        let mut received = vec![(from, bytes.to_vec())];
        let Ok(mut message) = RaftMessage::parse(bytes) else {
            return received;
        };
        match (self, &mut message.body) {
            (Self::VotesCountTwice, RaftMessageBody::VoteGranted(_)) => {
                let mut others = raft.membership().voters();
                if let Some(other) = others.find(|it| it.node != from && *it != raft.local_member())
                {
                    message.from = other.identity;
                    received.push((other.node, message.to_bytes()));
                }
            }
            (Self::EntriesAreNotCompared, RaftMessageBody::AppendEntries(append)) => {
                if let Some((term, _)) = disk.entries.get(&append.previous.index) {
                    append.previous.term = *term;
                    received = vec![(from, message.to_bytes())];
                }
            }
            _ => {}
        }
        received
    }
}

/// The highest index stored on a majority, regardless of term.
fn majority_index(raft: &Raft) -> u64 {
    let view = raft.status();
    if view.role != RaftRole::Leader || raft.membership().is_joint() {
        return 0;
    }
    let peers = raft.peers().map(|peer| (peer.member, peer.matched));
    let all = peers.chain([(view.me, view.stored)]);
    let voters = all.filter(|it| raft.membership().is_voter(it.0));
    let mut matched: Vec<_> = voters.map(|it| it.1).collect();
    matched.sort_unstable();
    matched
        .get((matched.len().max(1) - 1) / 2)
        .copied()
        .unwrap_or(0)
}
