//! Status of a replica, its members and its entries.

use crate::batch::LedgerRequest;
use crate::ledger::DecidedBatch;
use crate::replica::Bft;
use crate::slot::Votes;
use crate::statement::Signer;
use crate::view_change::ViewPhase;
use crate::{
    EntryCertificate, LedgerMember, LedgerMemberChange, QuorumSizes, Sequence, ViewNumber,
};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::Digest;

counters! {
    /// Counters of dropped messages and view changes.
    #[derive(Copy)]
    pub struct BftCounters: "bft" {
        /// Messages from other members that could not be parsed.
        unreadable,
        /// Messages with an invalid signature or MAC.
        forged,
        /// Messages ignored because the sender exceeded its rate limit or a queue was full.
        ignored,
        /// View changes requested by this member.
        view_changes,
    }
}

/// Why a member has stopped. It never resumes automatically.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SafetyViolation {
    /// A quorum has signed a different state after this batch.
    #[error("more members lie than the ledger can bear: others have signed another batch {0}")]
    Fork(Sequence),
}

#[derive(Clone, Copy, Debug)]
pub struct BftStatus {
    pub me: Signer,
    pub sizes: QuorumSizes,
    pub view: ViewNumber,
    pub leader: Signer,
    pub is_changing: bool,
    /// Entries in the ledger, and its last batch.
    pub entries: u64,
    pub certified: Sequence,
    pub executed: Sequence,
    pub head: Digest,
    pub requests: usize,
    pub error: Option<SafetyViolation>,
    /// Bitmap of the members caught signing conflicting votes.
    pub equivocators: u32,
    pub counters: BftCounters,
}

/// Progress of a sequence number that is not in the ledger yet.
#[derive(Clone, Copy, Debug)]
pub struct BftSlotStatus {
    pub sequence: Sequence,
    pub entries: Option<usize>,
    pub prepares: usize,
    pub commits: usize,
    pub executions: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct LedgerMemberStatus {
    pub signer: Signer,
    pub member: LedgerMember,
    pub agrees_to: Option<LedgerMemberChange>,
    pub entries: u64,
    /// The latest view that the member has requested.
    pub requested_view: Option<ViewNumber>,
    /// The member has signed conflicting votes.
    pub has_equivocated: bool,
}

#[derive(Clone, Debug)]
pub struct LedgerEntry {
    /// Index in the ledger, starting at 1.
    pub entry: u64,
    pub node: u8,
    pub request: LedgerRequest,
    decided: Arc<DecidedBatch>,
}

impl LedgerEntry {
    pub fn certificate(&self) -> Option<EntryCertificate> {
        EntryCertificate::of(&self.decided, self.request.author, self.request.number)
    }
}

impl Bft {
    pub fn status(&self) -> BftStatus {
        let newest = &self.ledger.newest().state;
        BftStatus {
            me: self.me,
            sizes: self.sizes,
            view: self.view,
            leader: self.leader(),
            is_changing: matches!(self.phase, ViewPhase::Changing { .. }),
            entries: newest.entries,
            certified: newest.sequence,
            executed: self.state.sequence,
            head: newest.head,
            requests: self.requests.count(),
            error: self.error,
            equivocators: self.equivocators,
            counters: self.counters,
        }
    }

    pub fn open_slots(&self) -> impl Iterator<Item = BftSlotStatus> {
        let numbered = (0..).map(|index| self.sequence_at(index)).zip(&self.slots);
        let open = numbered.filter(|(_, slot)| slot.is_open());
        open.map(|(sequence, slot)| {
            let count = |votes: &Votes| slot.chosen.map_or(0, |digest| votes.count(&digest));
            let executed = slot.executed.as_ref();
            BftSlotStatus {
                sequence,
                entries: slot.batch().map(|batch| batch.requests().len()),
                prepares: count(&slot.prepares),
                commits: count(&slot.commits),
                executions: executed.map_or(0, |it| slot.executions.count(&it.digest)),
            }
        })
    }

    /// The retained decided batches, newest last.
    pub fn decided(&self) -> impl DoubleEndedIterator<Item = &Arc<DecidedBatch>> {
        self.ledger.batches()
    }

    /// The retained entries from index `first` on.
    pub fn entries(&self, first: u64) -> Vec<LedgerEntry> {
        let mut entries = Vec::new();
        for decided in self.ledger.batches() {
            if decided.checkpoint.state.entries < first {
                continue;
            }
            let mut state = decided.before.clone();
            let members = &self.epochs.epoch(state.epoch).members;
            for request in decided.batch.requests() {
                if state.apply_request(request) && state.entries >= first {
                    entries.push(LedgerEntry {
                        entry: state.entries,
                        node: members.node(request.author).unwrap_or_default(),
                        request: request.clone(),
                        decided: decided.clone(),
                    });
                }
            }
        }
        entries
    }

    pub fn members(&self) -> impl Iterator<Item = LedgerMemberStatus> {
        let consents = &self.ledger.newest().state.consents;
        let members = (0..).map(Signer).zip(self.epochs.current().members.list());
        members.map(|(signer, member)| LedgerMemberStatus {
            signer,
            member: *member,
            agrees_to: consents.iter().find(|it| it.0 == signer).map(|it| it.1),
            entries: self.entries_of(signer),
            requested_view: self.view_changes[signer.index()].as_ref().map(|it| it.view),
            has_equivocated: self.equivocators >> signer.0 & 1 == 1,
        })
    }

    /// How many entries of a member are in the ledger.
    pub fn entries_of(&self, author: Signer) -> u64 {
        self.ledger.newest().state.number(author)
    }
}
