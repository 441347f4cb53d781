//! Bugs on purpose: a layer around a node breaks one promise that `Raft` keeps.
//!
//! So the simulation shows that it would notice, and no bug is in the code itself.

use crate::disk::Disk;
use rayos_raft::{
    Body, Content, Kept, Message, NodeId, Part, Position, Raft, Record, RoleView, Vote,
};
use rayos_wal::{LogModel, Lsn};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    VotesAreNotStored,
    FlushesAreIgnored,
    EntriesAreConfirmedBeforeTheyAreStored,
    OlderTermsAreCommittedByCounting,
    IncompleteLogsWinElections,
    VotesCountTwice,
    EntriesAreNotCompared,
    ReadsAskNobody,
    WritesAreAcknowledgedAtOnce,
    SnapshotLacksAnEntry,
    EmptyDisksKeepTheirIdentity,
    LeasesTrustWildClocks,
}

impl Bug {
    /// Each with a seed that is known to find it.
    pub const ALL: [(Self, u64); 12] = [
        (Self::VotesAreNotStored, 3),
        (Self::FlushesAreIgnored, 0),
        (Self::EntriesAreConfirmedBeforeTheyAreStored, 11),
        (Self::OlderTermsAreCommittedByCounting, 19),
        (Self::IncompleteLogsWinElections, 0),
        (Self::VotesCountTwice, 106),
        (Self::EntriesAreNotCompared, 0),
        (Self::ReadsAskNobody, 9),
        (Self::WritesAreAcknowledgedAtOnce, 0),
        (Self::SnapshotLacksAnEntry, 1),
        (Self::EmptyDisksKeepTheirIdentity, 7),
        (Self::LeasesTrustWildClocks, 542),
    ];

    /// Another record instead, or `None` for the right one.
    pub fn on_record(self, record: &[u8]) -> Option<Vec<u8>> {
        match (self, Record::parse(record)) {
            (Self::VotesAreNotStored, Ok(Record::Vote { identity, .. })) => {
                let vote = Vote::default();
                let mut changed = Vec::new();
                Record::Vote { identity, vote }.emit(&mut changed);
                Some(changed)
            }
            _ => None,
        }
    }

    pub fn on_send(self, raft: &Raft, message: &mut Message) {
        match (self, &mut message.body) {
            (Self::EntriesAreConfirmedBeforeTheyAreStored, Body::Appended(appended)) => {
                let nothing = LogModel::default().durable();
                if let Some(kept) = Kept::prove(appended.verified, Lsn(0), nothing) {
                    appended.stored = kept;
                }
            }
            (Self::OlderTermsAreCommittedByCounting, Body::Append(append)) => {
                append.commit = append.commit.max(count(raft));
                // The entry with which a leader starts would nearly always prevent the worst, so
                // it waits for another one.
                append
                    .entries
                    .pop_if(|entry| entry.term == message.term && entry.content == Content::Start);
            }
            (Self::IncompleteLogsWinElections, Body::Ask { last, .. }) => {
                *last = Position {
                    term: message.term,
                    index: 1 << 40,
                };
            }
            _ => {}
        }
    }

    /// What the node gets instead of that message.
    pub fn on_receive(
        self,
        raft: &Raft,
        disk: &Disk,
        from: NodeId,
        bytes: &[u8],
    ) -> Vec<(NodeId, Vec<u8>)> {
        let mut received = vec![(from, bytes.to_vec())];
        let Ok(mut message) = Message::parse(bytes) else {
            return received;
        };
        let emit = |message: &Message| {
            let mut bytes = Vec::new();
            message.emit(&mut bytes);
            bytes
        };
        match (self, &mut message.body) {
            (Self::VotesCountTwice, Body::Granted(_)) => {
                let mut others = raft.members().voters();
                if let Some(other) = others.find(|it| it.node != from && *it != raft.me()) {
                    message.from = other.identity;
                    received.push((other.node, emit(&message)));
                }
            }
            (Self::EntriesAreNotCompared, Body::Append(append)) => {
                if let Some((term, _)) = disk.entries.get(&append.before.index) {
                    append.before.term = *term;
                    received = vec![(from, emit(&message))];
                }
            }
            _ => {}
        }
        received
    }
}

/// What a majority has, of whatever term it is.
fn count(raft: &Raft) -> u64 {
    let view = raft.view();
    let seats = raft.members().seats();
    if view.role != RoleView::Leader || raft.members().is_joint() {
        return 0;
    }
    let voters = seats.iter().filter(|seat| seat.now == Part::Voter);
    let mut matched: Vec<_> = voters
        .map(|seat| match seat.member == view.me {
            true => view.stored,
            false => {
                let mut peers = raft.peers();
                let peer = peers.find(|peer| peer.member == seat.member);
                peer.map_or(0, |peer| peer.matched)
            }
        })
        .collect();
    matched.sort_unstable();
    matched
        .get((matched.len().max(1) - 1) / 2)
        .copied()
        .unwrap_or(0)
}
