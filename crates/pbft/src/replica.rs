//! A PBFT replica: its inputs, outputs and message dispatch.
//!
//! Invariant: a message is sent, and a member's own vote counts, only once every record queued before it is durable. A
//! power cut therefore cannot make a member forget anything it has sent.

use crate::agreement::{SequenceSlot, Votes};
use crate::epochs::{Consent, EpochChain};
use crate::ledger::{DecidedBatch, Ledger, LedgerState};
use crate::members::{LedgerMember, LedgerMembers};
use crate::message::BftMessage;
use crate::rate_limit::{PeerBudget, PeerCost};
use crate::reads::QuorumReads;
use crate::record::{BftRecord, RecoveredReplica};
use crate::requests::{LedgerRequest, RequestPool};
use crate::statement::{Keyring, MemberKeys, SignedStatement, Signer, Statement, StatementKind};
use crate::verification::VerifyQueue;
use crate::view_change::{InstalledView, PendingView, ViewChange, ViewPhase, ViewStart};
use crate::{
    BFT_MEMBERS_MAX, BFT_REPLIES_MAX, BFT_TEXT_BYTES_MAX, BftConfig, BftError, EntryCertificate,
    EpochNumber, LedgerMemberChange, QuorumSizes, Sequence, ViewNumber,
};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_wal::{Durable, Lsn};

pub struct Bft {
    pub(crate) me: Signer,
    pub(crate) sizes: QuorumSizes,
    pub(crate) start: BftStartup,
    pub(crate) epochs: EpochChain,
    pub(crate) keys: Arc<dyn MemberKeys>,
    pub(crate) verify_queue: VerifyQueue,
    pub(crate) reads: QuorumReads,
    pub(crate) now: Instant,
    /// The current view, or the requested one during a view change.
    pub(crate) view: ViewNumber,
    pub(crate) phase: ViewPhase,
    /// The sequence numbers that were already assigned when this member last entered a view.
    pub(crate) view_start: ViewStart,
    /// The proof of the view that this member last entered. It is kept for sending to other members, and is not
    /// persisted.
    pub(crate) installed_view: Option<InstalledView>,
    pub(crate) pending_view: Option<PendingView>,
    /// The latest view change from each member.
    pub(crate) view_changes: Vec<Option<Arc<ViewChange>>>,
    /// Number of views that have failed since the last ledger entry.
    pub(crate) failed_views: u32,
    /// The state after the last executed batch.
    pub(crate) state: LedgerState,
    pub(crate) ledger: Ledger,
    /// The slots for the sequence numbers that follow the ledger's last batch.
    pub(crate) slots: VecDeque<SequenceSlot>,
    pub(crate) requests: RequestPool,
    pub(crate) outbox: BftOutbox,
    pub(crate) view_record: Option<Lsn>,
    pub(crate) handover_records: SortedMap<EpochNumber, Lsn>,
    pub(crate) budgets: Vec<PeerBudget>,
    pub(crate) next_status: Instant,
    /// The earliest time from which the view-change timer counts. A pause of this node moves it forward.
    pub(crate) timer_start_min: Instant,
    pub(crate) replier: u8,
    /// Each member's progress, from its last status message.
    pub(crate) peer_progress: Vec<(Sequence, ViewNumber, bool)>,
    pub(crate) error: Option<SafetyViolation>,
    /// Bitmap of the members that have signed conflicting votes.
    pub(crate) equivocators: u32,
    pub(crate) counters: BftCounters,
}

#[derive(Clone)]
pub struct BftStartup {
    pub own: LedgerMember,
    pub founders: LedgerMembers,
    pub settings: BftConfig,
    pub keyring: Rc<dyn Keyring>,
}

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
    #[error("too many members are faulty: others have signed another batch {0}")]
    Fork(Sequence),
}

#[derive(Clone, Copy, Debug)]
pub struct BftStatus {
    pub me: Signer,
    pub sizes: QuorumSizes,
    pub view: ViewNumber,
    pub leader: Signer,
    pub is_changing: bool,
    /// Number of entries in the ledger.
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
        EntryCertificate::for_entry(&self.decided, self.request.author, self.request.number)
    }
}

impl Bft {
    pub(crate) fn resume(recovered: RecoveredReplica, start: BftStartup, now: Instant) -> Self {
        let epoch = recovered.epochs.current();
        let me = epoch.signer_of(&start.own);
        let members = epoch.members.list().len();
        let mut bft = Self {
            me,
            sizes: (start.settings.sizes)(members),
            keys: start.keyring.keys(epoch),
            start,
            epochs: recovered.epochs,
            verify_queue: VerifyQueue::default(),
            reads: QuorumReads::default(),
            now,
            view: recovered.view,
            phase: if recovered.is_entered {
                ViewPhase::Normal
            } else {
                ViewPhase::Changing { quorum_since: None }
            },
            view_start: recovered.view_start,
            installed_view: None,
            pending_view: None,
            view_changes: (0..members).map(|_| None).collect(),
            failed_views: 0,
            state: recovered.ledger.newest().state.clone(),
            ledger: recovered.ledger,
            slots: recovered.slots,
            requests: RequestPool::new(members),
            outbox: recovered.outbox,
            handover_records: recovered.handover_records,
            view_record: None,
            budgets: (0..members).map(|_| PeerBudget::default()).collect(),
            next_status: now,
            timer_start_min: Instant::ZERO,
            replier: me.0,
            peer_progress: alloc::vec![(0, 0, false); members],
            error: None,
            equivocators: 0,
            counters: BftCounters::default(),
        };

        for request in recovered.requests {
            // Sign again: the signature may be from an earlier epoch.
            let request = LedgerRequest::new(me, request.number, request.text, &*bft.keys);
            let broadcast_at = now + bft.start.settings.status_interval;
            if bft.requests.can_accept(&request, &bft.state.numbers) {
                bft.requests.add(request.clone(), now, broadcast_at);
                bft.outbox.record(BftRecord::Request(request));
            }
        }

        bft.resume_view();
        bft
    }

    /// Submits an entry to the ledger and returns this member's request number for it.
    pub fn append_entry(&mut self, now: Instant, text: &[u8]) -> Result<u64, BftError> {
        match Consent::parse(text) {
            // Reject text that would be read as consent. Otherwise an outsider could change the membership by
            // submitting such text through an application on every node.
            Some(_) => Err(BftError::Reserved),
            None => self.request(now, text),
        }
    }

    pub(crate) const fn check_membership(&self) -> Result<(), BftError> {
        match (self.error, self.me) {
            (Some(_), _) => Err(BftError::Stopped),
            (_, Signer::NON_MEMBER) => Err(BftError::NotMember),
            _ => Ok(()),
        }
    }

    pub(crate) fn request(&mut self, now: Instant, text: &[u8]) -> Result<u64, BftError> {
        self.now = now;
        self.check_membership()?;
        if text.len() > BFT_TEXT_BYTES_MAX {
            return Err(BftError::TooLong);
        }
        let executed = self.state.last_request_number(self.me);
        let number = self.requests.last_number(self.me);
        let number = number.unwrap_or_default().max(executed) + 1;
        let request = LedgerRequest::new(self.me, number, text.into(), &*self.keys);
        if !self.requests.can_accept(&request, &self.state.numbers) {
            return Err(BftError::Full);
        }
        let broadcast_at = now + self.start.settings.broadcast_delay;
        self.requests.add(request.clone(), now, broadcast_at);
        self.outbox.record(BftRecord::Request(request.clone()));
        let leader = self.sizes.leader(self.view);
        if leader != self.me {
            self.outbox
                .send_when_durable(Recipients::One(leader), BftMessage::Request(request));
        }
        Ok(number)
    }

    pub(crate) fn handle(&mut self, from: Signer, message: BftMessage) {
        match message {
            BftMessage::Request(request) => self.on_request(from, request),
            BftMessage::Proposal(vote, batch) => self.on_proposal(from, &vote, batch),
            BftMessage::Vote(vote) => self.on_vote(from, &vote),
            BftMessage::ViewChange(change) => self.on_view_change(change),
            BftMessage::NewView(new) => self.on_new_view(new),
            BftMessage::StatusMessage(status) => self.on_status(from, &status),
            BftMessage::Batch(sequence, batch) => self.on_batch(sequence, batch),
            BftMessage::Decided(batch, checkpoint) => self.on_decided(batch, checkpoint),
            BftMessage::Checkpoint(checkpoint) => self.on_checkpoint(from, checkpoint),
            BftMessage::Read(number) => self.on_read(from, number),
            BftMessage::ReadIndex(number, read_index) => {
                self.on_read_index(from, number, read_index)
            }
        }
    }

    /// Handles expired timers and work that was waiting for the disk.
    pub(crate) fn step(&mut self, now: Instant, durable: Durable) {
        self.now = now;
        self.outbox.on_durable(durable);
        loop {
            self.advance();
            let Some(own) = self.outbox.release() else {
                break;
            };
            match own {
                BftMessage::Proposal(vote, _) | BftMessage::Vote(vote) => self.count_vote(&vote),
                BftMessage::ViewChange(change) => self.store_view_change(change),
                _ => {}
            }
        }
        if self.is_active() {
            self.check_view_timeout();
            self.maybe_propose();
            self.maybe_send_status();
        }
    }

    pub fn next_deadline(&self) -> Instant {
        if !self.is_active() {
            return Instant::FAR_FUTURE;
        }
        let deadlines = [
            self.view_change_deadline(),
            self.requests.next_broadcast(self.me),
        ];
        let others = deadlines.into_iter().flatten().min();
        others.map_or(self.next_status, |at| at.min(self.next_status))
    }

    /// Passes the pending records to `append`, one by one, until `append` returns `None`.
    pub fn persist(&mut self, append: &mut dyn FnMut(&[u8]) -> Option<Lsn>) {
        let outbox = &mut self.outbox;
        while let Some(record) = outbox.records.front() {
            record.emit(&mut outbox.scratch);
            let Some(lsn) = append(&outbox.scratch) else {
                return;
            };
            match record {
                BftRecord::Request(request) => self.requests.on_written(request, lsn),
                BftRecord::View(..) => self.view_record = Some(lsn),
                BftRecord::Decided(it) => self.ledger.on_written(it.checkpoint.state.sequence, lsn),
                BftRecord::Handover(last) => {
                    self.handover_records.insert(last.state.epoch, lsn);
                }
                _ => {}
            }
            outbox.records.pop_front();
            let number = outbox.queued - outbox.records.len() as u64;
            outbox.written.push_back((number, lsn));
        }
    }

    /// The first WAL record still needed.
    pub fn oldest_needed_lsn(&mut self, durable: Durable) -> Option<Lsn> {
        let oldest = self.ledger.oldest_record()?;
        let view = self.view_record.filter(|view| durable.covers(*view))?;
        if view < oldest {
            // Append the view record to the WAL again, so that the next call can allow the old copy to be truncated.
            self.view_record = None;
            self.record_view();
            return None;
        }
        if !self.relocate_handovers(oldest, durable) {
            return None;
        }
        let request = self.requests.oldest_record(self.me);
        Some(request.map_or(oldest, |request| request.min(oldest)))
    }

    pub const fn epochs(&self) -> &EpochChain {
        &self.epochs
    }

    /// The keys of the current epoch.
    pub fn keys(&self) -> Arc<dyn MemberKeys> {
        self.keys.clone()
    }

    /// The state after the last batch that this member executed.
    pub const fn state(&self) -> &LedgerState {
        &self.state
    }

    /// The next decided batch to deliver to the application.
    pub fn next_decided(&mut self) -> Option<Arc<DecidedBatch>> {
        self.ledger.next()
    }

    /// Charges a member's budget. If this returns `false`, the member's message must be ignored.
    pub(crate) fn try_charge(&mut self, from: Signer, charge: PeerCost) -> bool {
        let budget = self.budgets.get_mut(from.index());
        let is_allowed = budget.is_some_and(|budget| budget.try_charge(self.now, charge));
        self.counters.ignored += u64::from(!is_allowed);
        is_allowed
    }

    pub(crate) fn leader(&self) -> Signer {
        self.sizes.leader(self.view)
    }

    pub(crate) fn is_in_view(&self, view: ViewNumber) -> bool {
        view == self.view && matches!(self.phase, ViewPhase::Normal)
    }

    pub(crate) fn slot(&mut self, sequence: Sequence) -> Option<&mut SequenceSlot> {
        let index = sequence.checked_sub(self.ledger.sequence() + 1)?;
        self.slots.get_mut(usize::try_from(index).ok()?)
    }

    /// Builds this member's vote, which counts once its records are durable.
    pub(crate) fn vote(
        &mut self,
        kind: StatementKind,
        sequence: Sequence,
        digest: Digest,
    ) -> SignedStatement {
        let statement = Statement::new(kind, self.view, sequence, digest);
        SignedStatement::new(self.me, statement, &*self.keys)
    }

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
    pub fn decided_batches(&self) -> impl DoubleEndedIterator<Item = &Arc<DecidedBatch>> {
        self.ledger.batches()
    }

    /// Returns the retained entries, starting at index `first`.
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
                        node: members.node_of(request.author).unwrap_or_default(),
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
            entries: self.entry_count_of(signer),
            requested_view: self.view_changes[signer.index()].as_ref().map(|it| it.view),
            has_equivocated: self.equivocators >> signer.0 & 1 == 1,
        })
    }

    /// How many entries of a member are in the ledger.
    pub fn entry_count_of(&self, author: Signer) -> u64 {
        self.ledger.newest().state.last_request_number(author)
    }
}

#[derive(Default)]
pub(crate) struct BftOutbox {
    records: VecDeque<BftRecord>,
    /// The number of records that have been queued since start-up.
    queued: u64,
    durable: u64,
    written: VecDeque<(u64, Lsn)>,
    /// Messages that wait for the disk, each with the number of records that must be durable first.
    waiting: VecDeque<(u64, Recipients, BftMessage)>,
    ready: VecDeque<(Recipients, Arc<[u8]>)>,
    scratch: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Recipients {
    /// All members, including this one.
    All,
    One(Signer),
    /// All members from this index on.
    From(u8),
}

impl BftOutbox {
    pub(crate) fn record(&mut self, record: BftRecord) {
        self.records.push_back(record);
        self.queued += 1;
    }

    /// Whether all records are durable and all messages sent.
    pub(crate) fn is_empty(&self) -> bool {
        self.durable == self.queued && self.waiting.is_empty() && self.ready.is_empty()
    }

    /// Sends a message once all records queued so far are durable.
    pub(crate) fn send_when_durable(&mut self, to: Recipients, message: BftMessage) {
        self.waiting.push_back((self.queued, to, message));
    }

    /// Sends a message without waiting for the disk. It is dropped if the queue is full.
    pub(crate) fn send_now(&mut self, to: Recipients, message: &BftMessage) {
        if self.ready.len() < BFT_REPLIES_MAX {
            self.ready.push_back((to, message.to_bytes()));
        }
    }

    pub(crate) fn on_durable(&mut self, durable: Durable) {
        while let Some((number, _)) = self.written.pop_front_if(|it| durable.covers(it.1)) {
            self.durable = number;
        }
    }

    /// Releases messages whose records are durable. Returns the next broadcast, for local delivery.
    pub(crate) fn release(&mut self) -> Option<BftMessage> {
        while let Some((_, to, message)) = self.waiting.pop_front_if(|it| it.0 <= self.durable) {
            self.ready.push_back((to, message.to_bytes()));
            if to == Recipients::All {
                return Some(message);
            }
        }
        None
    }

    pub(crate) fn next(&mut self, me: Signer, members: usize) -> Option<(Signer, Arc<[u8]>)> {
        const _: () = assert!(BFT_MEMBERS_MAX < u8::MAX as usize);
        loop {
            let (to, bytes) = self.ready.pop_front()?;
            let next = match to {
                Recipients::One(signer) => return Some((signer, bytes)),
                Recipients::All => 0,
                Recipients::From(next) => next,
            };
            let next = next + u8::from(next == me.0);
            if usize::from(next) < members {
                self.ready
                    .push_front((Recipients::From(next + 1), bytes.clone()));
                return Some((Signer(next), bytes));
            }
        }
    }
}
