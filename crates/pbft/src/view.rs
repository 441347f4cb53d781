//! What a member shows of itself.

use crate::batch::Request;
use crate::changing::Stage;
use crate::ledger::Decided;
use crate::machine::Bft;
use crate::slot::Votes;
use crate::statement::Signer;
use crate::{Certificate, Change, Member, Sequence, Sizes, View};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::digest::Digest;

counters! {
    /// Messages that led to nothing, and changes of the leader.
    #[derive(Copy)]
    pub struct Counters: "bft" {
        /// Messages of other members that are not understood.
        unreadable,
        /// Messages with a wrong signature or MAC.
        forged,
        /// Messages of members that had sent too much of that.
        ignored,
        /// Views that this member has asked for.
        view_changes,
    }
}

/// Why a member has stopped. It never goes on by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trouble {
    /// A quorum has signed another state behind that batch.
    Fork(Sequence),
}

#[derive(Clone, Copy, Debug)]
pub struct ViewOf {
    pub me: Signer,
    pub sizes: Sizes,
    pub view: View,
    pub leader: Signer,
    pub is_changing: bool,
    /// Entries in the ledger, and its last batch.
    pub entries: u64,
    pub certified: Sequence,
    pub executed: Sequence,
    pub head: Digest,
    pub requests: usize,
    pub trouble: Option<Trouble>,
    /// Members that were caught, by their bits.
    pub liars: u32,
    pub counters: Counters,
}

/// A number that is not in the ledger yet.
#[derive(Clone, Copy, Debug)]
pub struct SlotView {
    pub sequence: Sequence,
    pub entries: Option<usize>,
    pub prepares: usize,
    pub commits: usize,
    pub executions: usize,
}

/// What is known of a member.
#[derive(Clone, Copy, Debug)]
pub struct MemberView {
    pub signer: Signer,
    pub member: Member,
    pub agrees_to: Option<Change>,
    pub entries: u64,
    /// The last view that it has asked for.
    pub wants: Option<View>,
    /// It has signed two different votes.
    pub is_liar: bool,
}

#[derive(Clone, Debug)]
pub struct EntryView {
    /// Its place in the ledger, from 1 on.
    pub entry: u64,
    pub node: u8,
    pub request: Request,
    decided: Arc<Decided>,
}

impl EntryView {
    pub fn certificate(&self) -> Option<Certificate> {
        Certificate::of(&self.decided, self.request.author, self.request.number)
    }
}

impl Bft {
    pub fn view(&self) -> ViewOf {
        let newest = &self.ledger.newest().state;
        ViewOf {
            me: self.me,
            sizes: self.sizes,
            view: self.view,
            leader: self.leader(),
            is_changing: matches!(self.stage, Stage::Changing { .. }),
            entries: newest.entries,
            certified: newest.sequence,
            executed: self.state.sequence,
            head: newest.head,
            requests: self.requests.count(),
            trouble: self.trouble,
            liars: self.liars,
            counters: self.counters,
        }
    }

    pub fn open_slots(&self) -> impl Iterator<Item = SlotView> {
        let numbered = (0..).map(|index| self.sequence_at(index)).zip(&self.slots);
        let open = numbered.filter(|(_, slot)| slot.is_open());
        open.map(|(sequence, slot)| {
            let count = |votes: &Votes| slot.chosen.map_or(0, |digest| votes.count(&digest));
            let executed = slot.executed.as_ref();
            SlotView {
                sequence,
                entries: slot.batch().map(|batch| batch.requests().len()),
                prepares: count(&slot.prepares),
                commits: count(&slot.commits),
                executions: executed.map_or(0, |it| slot.executions.count(&it.digest)),
            }
        })
    }

    /// Agreed batches that are still here, the newest last.
    pub fn decided(&self) -> impl DoubleEndedIterator<Item = &Arc<Decided>> {
        self.ledger.batches()
    }

    /// Entries from that one on, as far as they are still here.
    pub fn entries(&self, first: u64) -> Vec<EntryView> {
        let mut entries = Vec::new();
        for decided in self.ledger.batches() {
            if decided.checkpoint.state.entries < first {
                continue;
            }
            let mut state = decided.before.clone();
            let members = &self.lineage.era(state.era).members;
            for request in decided.batch.requests() {
                if state.apply_request(request) && state.entries >= first {
                    entries.push(EntryView {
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

    pub fn members(&self) -> impl Iterator<Item = MemberView> {
        let consents = &self.ledger.newest().state.consents;
        let members = (0..).map(Signer).zip(self.lineage.present().members.list());
        members.map(|(signer, member)| MemberView {
            signer,
            member: *member,
            agrees_to: consents.iter().find(|it| it.0 == signer).map(|it| it.1),
            entries: self.entries_of(signer),
            wants: self.changes[signer.index()].as_ref().map(|it| it.view),
            is_liar: self.liars >> signer.0 & 1 == 1,
        })
    }

    /// How many entries of a member are in the ledger.
    pub fn entries_of(&self, author: Signer) -> u64 {
        self.ledger.newest().state.number(author)
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Fork(sequence) = self;
        write!(
            f,
            "more members lie than the ledger can bear: others have signed another batch {sequence}"
        )
    }
}
