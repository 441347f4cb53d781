//! View changes: replacing a leader that makes no progress.
//!
//! A member that has requested a view no longer takes part in earlier views. If no other member makes the same request,
//! the member waits for the next view change. Until then, the others treat it as silent.

use crate::agreement::SequenceSlot;
use crate::catch_up::FOLLOW_UP_DELAY;
use crate::ledger::LedgerCheckpoint;
use crate::message::BftMessage;
use crate::message::parse_list;
use crate::record::BftRecord;
use crate::replica::{Bft, Recipients};
use crate::statement::{
    MemberKeys, QuorumCertificate, Signature, Signer, Statement, StatementKind, StatementVerifier,
};
use crate::{BFT_MEMBERS_MAX, BFT_WINDOW, QuorumSizes, RequestBatch, Sequence, ViewNumber};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::{Digest, Hasher, sha256};
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};

/// The timeout doubles with each failed view, up to 16 times its initial value.
const DOUBLINGS_MAX: u32 = 4;

pub(crate) enum ViewPhase {
    Normal,
    Changing {
        /// The time at which a quorum had first requested this view or a later one.
        quorum_since: Option<Instant>,
    },
}

/// An installed view, with the messages that prove it to others.
pub(crate) struct InstalledView {
    pub new: Arc<NewView>,
    pub changes: Vec<Arc<ViewChange>>,
}

/// An announced view for which some view-change messages are still missing.
pub(crate) struct PendingView {
    pub new: Arc<NewView>,
    pub found: Vec<Option<Arc<ViewChange>>>,
}

impl PendingView {
    fn missing_index(&self, change: &ViewChange) -> Option<usize> {
        let named = (change.signer, change.digest());
        let index = self.new.changes.iter().position(|it| *it == named)?;
        self.found[index].is_none().then_some(index)
    }
}

impl Bft {
    /// Returns the time at which this member will start a view change if there is no progress.
    pub(crate) fn view_change_deadline(&self) -> Option<Instant> {
        self.timer_start().map(|since| since + self.view_timeout())
    }

    /// Adjusts the view-change timer so that the time for which this node was paused does not count.
    pub fn on_pause(&mut self, pause: Pause) {
        if let Some(since) = self.timer_start() {
            self.timer_start_min = since;
            pause.exclude_from_wait(&mut self.timer_start_min);
        }
    }

    fn timer_start(&self) -> Option<Instant> {
        let since = match self.phase {
            ViewPhase::Normal => {
                // Include slots executed locally: without a new view, they may never be certified.
                let waits = |slot: &&SequenceSlot| slot.chosen.is_some();
                let slots = self.slots.iter().filter(waits).map(|slot| slot.chosen_at);
                let request = self.requests.waiting_since(&self.state.numbers);
                slots.chain(request).min()
            }
            ViewPhase::Changing { quorum_since } => quorum_since,
        };
        since.map(|since| since.max(self.timer_start_min))
    }

    fn view_timeout(&self) -> Duration {
        let doublings = self.failed_views.min(DOUBLINGS_MAX);
        self.start.settings.view_timeout.doubled(doublings)
    }

    pub(crate) fn check_view_timeout(&mut self) {
        if self.view_change_deadline().is_some_and(|at| at <= self.now) {
            self.start_view_change(self.view + 1);
        }
    }

    fn start_view_change(&mut self, view: ViewNumber) {
        self.view = view;
        self.phase = ViewPhase::Changing { quorum_since: None };
        self.failed_views += 1;
        self.counters.view_changes += 1;
        self.slots.iter_mut().for_each(SequenceSlot::begin_view);
        self.pending_view = self.pending_view.take().filter(|it| it.new.view >= view);
        self.record_view();
        self.send_view_change();
    }

    pub(crate) fn record_view(&mut self) {
        let is_entered = matches!(self.phase, ViewPhase::Normal);
        let view_start = is_entered.then(|| self.view_start.clone());
        self.outbox.record(BftRecord::View(self.view, view_start));
    }

    fn send_view_change(&mut self) {
        let prepared = self.slots.iter().filter_map(|slot| slot.prepared.clone());
        let newest = self.ledger.newest().clone();
        let prepared = prepared.collect();
        let change = ViewChange::new(self.me, self.view, newest, prepared, &*self.keys);
        let message = BftMessage::ViewChange(Arc::new(change));
        self.outbox.send_when_durable(Recipients::All, message);
    }

    /// Resends this view's messages after a restart, in case they were lost.
    pub(crate) fn resume_view(&mut self) {
        self.record_view();
        if matches!(self.phase, ViewPhase::Changing { .. }) {
            return self.send_view_change();
        }
        for index in 0..self.slots.len() {
            let prepared = self.slots[index].prepared.as_ref();
            let prepared = prepared.filter(|it| it.view == self.view);
            if let Some((sequence, digest)) = prepared.map(|it| (it.sequence, it.digest)) {
                let vote = self.vote(StatementKind::Commit, sequence, digest);
                self.outbox
                    .send_when_durable(Recipients::All, BftMessage::Vote(vote));
            }
        }
    }

    /// Whether this member may still enter `view`.
    fn is_ahead(&self, view: ViewNumber) -> bool {
        match self.phase {
            ViewPhase::Normal => view > self.view,
            ViewPhase::Changing { .. } => view >= self.view,
        }
    }

    pub(crate) fn on_view_change(&mut self, change: Arc<ViewChange>) {
        let known = self.view_changes.get(change.signer.index());
        let Some(known) = known.map(|known| known.as_ref().map(|known| known.view)) else {
            return;
        };
        let is_newer = self.is_ahead(change.view) && known.is_none_or(|it| it < change.view);
        let index = self
            .pending_view
            .as_ref()
            .and_then(|it| it.missing_index(&change));
        let first = self.epochs.current().first.clone();
        if !is_newer && index.is_none()
            || !self.verify_or_defer(|keys, sizes| change.is_valid(keys, sizes, &first))
        {
            return;
        }
        if let (Some(index), Some(pending)) = (index, &mut self.pending_view) {
            pending.found[index] = Some(change.clone());
            self.maybe_enter();
        }
        self.store_view_change(change);
    }

    /// Stores a verified view change, or this member's own once it is durable.
    pub(crate) fn store_view_change(&mut self, change: Arc<ViewChange>) {
        let known = &mut self.view_changes[change.signer.index()];
        if known.as_ref().is_none_or(|known| known.view < change.view) {
            *known = Some(change);
        }
        self.maybe_join();
        self.maybe_send_new_view();
        let wanted = self.view_changes.iter().flatten();
        let count = wanted.filter(|it| it.view >= self.view).count();
        if let ViewPhase::Changing { quorum_since } = &mut self.phase
            && count >= self.sizes.quorum
        {
            quorum_since.get_or_insert(self.now);
        }
    }

    /// Joins a view change once more than `faulty` members request it, since at least one of them must be honest.
    fn maybe_join(&mut self) {
        let wanted = self.view_changes.iter().flatten().map(|it| it.view);
        let later = || wanted.clone().filter(|view| *view > self.view);
        if later().count() > self.sizes.faulty
            && let Some(view) = later().min()
        {
            self.start_view_change(view);
        }
    }

    fn maybe_send_new_view(&mut self) {
        if self.leader() != self.me || matches!(self.phase, ViewPhase::Normal) {
            return;
        }
        let changes = self.view_changes.iter().flatten();
        let changes = changes.filter(|it| it.view == self.view).cloned();
        let changes: Vec<_> = changes.take(self.sizes.quorum).collect();
        if changes.len() == self.sizes.quorum {
            let new = Arc::new(NewView::new(self.me, self.view, &changes, &*self.keys));
            self.enter(InstalledView {
                new: new.clone(),
                changes,
            });
            self.outbox
                .send_when_durable(Recipients::All, BftMessage::NewView(new));
        }
    }

    pub(crate) fn on_new_view(&mut self, new: Arc<NewView>) {
        let is_known = self
            .pending_view
            .as_ref()
            .is_some_and(|it| it.new.view >= new.view);
        let wanted = self.view_changes.iter().flatten();
        let wanted = wanted.filter(|it| it.view >= new.view).count();
        if is_known
            || !self.is_ahead(new.view)
            // At least one honest member must have requested the view. Otherwise a faulty member could make this node
            // wait for a view far in the future.
            || wanted <= self.sizes.faulty
            || !self.verify_or_defer(|keys, sizes| new.is_valid(keys, sizes))
        {
            return;
        }
        let find = |(signer, digest): &(Signer, _)| {
            let known = self.view_changes.get(signer.index())?.as_ref();
            known.filter(|it| it.digest() == *digest).cloned()
        };
        let found = new.changes.iter().map(find).collect();
        self.pending_view = Some(PendingView { new, found });
        self.maybe_enter();
    }

    /// Enters the pending view once all its view changes have arrived.
    fn maybe_enter(&mut self) {
        let Some(pending) = &self.pending_view else {
            return;
        };
        let changes: Vec<_> = pending.found.iter().flatten().cloned().collect();
        let new = pending.new.clone();
        let is_complete = changes.len() == new.changes.len();
        if is_complete && changes.iter().all(|it| it.view == new.view) {
            self.enter(InstalledView { new, changes });
        }
    }

    fn enter(&mut self, installed: InstalledView) {
        self.view = installed.new.view;
        self.phase = ViewPhase::Normal;
        self.view_start = ViewStart::from_changes(&installed.changes);
        self.installed_view = Some(installed);
        self.pending_view = None;
        self.record_view();
        self.requests.begin_view(self.now);
        self.slots.iter_mut().for_each(SequenceSlot::begin_view);
        let now = self.now;
        let empty = RequestBatch::new(Vec::new());
        for (sequence, digest) in self.view_start.chosen.clone() {
            if let Some(slot) = self.slot(sequence) {
                slot.chosen = Some(digest);
                slot.chosen_at = now;
                if digest == empty.digest() {
                    slot.store(empty.clone());
                }
            }
        }
        self.next_status = self.next_status.min(now + FOLLOW_UP_DELAY);
    }
}

/// Proof that a quorum prepared a batch at a sequence number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PreparedCertificate {
    pub view: ViewNumber,
    pub sequence: Sequence,
    pub digest: Digest,
    pub proof: QuorumCertificate,
}

impl PreparedCertificate {
    pub(crate) const fn statement(&self) -> Statement {
        Statement {
            kind: StatementKind::Prepare,
            view: self.view,
            sequence: self.sequence,
            digest: self.digest,
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u64(self.view).u64(self.sequence).bytes(&self.digest);
        self.proof.emit(out);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            view: reader.term_or_index()?,
            sequence: reader.term_or_index()?,
            digest: reader.array()?,
            proof: QuorumCertificate::parse(reader)?,
        })
    }
}

/// A member's request for a view, with proof of all batches that may have been decided.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ViewChange {
    pub signer: Signer,
    pub view: ViewNumber,
    pub checkpoint: Arc<LedgerCheckpoint>,
    pub prepared: Vec<PreparedCertificate>,
    pub signature: Signature,
    digest: Digest,
}

impl ViewChange {
    pub(crate) fn new(
        signer: Signer,
        view: ViewNumber,
        checkpoint: Arc<LedgerCheckpoint>,
        prepared: Vec<PreparedCertificate>,
        keys: &dyn MemberKeys,
    ) -> Self {
        let mut change = Self {
            signer,
            view,
            checkpoint,
            prepared,
            signature: [0; 64],
            digest: Digest::default(),
        };
        change.digest = change.compute_digest();
        change.signature = keys.sign(&change.statement());
        change
    }

    pub(crate) const fn digest(&self) -> Digest {
        self.digest
    }

    fn compute_digest(&self) -> Digest {
        let mut bytes = Vec::new();
        self.emit_contents(&mut WireWriter::new(&mut bytes, 1));
        sha256(&[&bytes])
    }

    fn statement(&self) -> Statement {
        Statement::new(StatementKind::ViewChange, self.view, 0, self.digest)
    }

    /// Verifies all signatures and proofs, for the epoch that began with `first`.
    pub(crate) fn is_valid(
        &self,
        keys: &dyn StatementVerifier,
        sizes: &QuorumSizes,
        first: &LedgerCheckpoint,
    ) -> bool {
        let base = self.checkpoint.state.sequence;
        let window = base + 1..=base + BFT_WINDOW as u64;
        let is_proved = |it: &PreparedCertificate| {
            it.view < self.view
                && window.contains(&it.sequence)
                && it.proof.is_valid(&it.statement(), keys, sizes.quorum)
        };
        keys.is_valid(self.signer, &self.statement(), &self.signature)
            && self.prepared.is_sorted_by(|a, b| a.sequence < b.sequence)
            && (*self.checkpoint == *first || self.checkpoint.is_valid(keys, sizes))
            && self.prepared.iter().all(is_proved)
    }

    fn emit_contents(&self, out: &mut WireWriter<'_>) {
        out.u8(self.signer.0).u64(self.view);
        self.checkpoint.emit(out);
        out.u8(self.prepared.len() as u8);
        self.prepared.iter().for_each(|prepared| prepared.emit(out));
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        self.emit_contents(out);
        out.bytes(&self.signature);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let mut change = Self {
            signer: Signer(reader.u8()?),
            view: reader.term_or_index()?,
            checkpoint: Arc::new(LedgerCheckpoint::parse(reader)?),
            prepared: parse_list(reader.u8()?, BFT_WINDOW, || {
                PreparedCertificate::parse(reader)
            })?,
            signature: reader.array()?,
            digest: Digest::default(),
        };
        change.digest = change.compute_digest();
        Ok(change)
    }
}

/// The message with which a new leader starts its view. It lists the view changes of a quorum, from which each member
/// derives the `ViewStart`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewView {
    pub signer: Signer,
    pub view: ViewNumber,
    pub changes: Vec<(Signer, Digest)>,
    pub signature: Signature,
}

impl NewView {
    pub(crate) fn new(
        signer: Signer,
        view: ViewNumber,
        changes: &[Arc<ViewChange>],
        keys: &dyn MemberKeys,
    ) -> Self {
        let changes = changes.iter().map(|it| (it.signer, it.digest()));
        let mut new = Self {
            signer,
            view,
            changes: changes.collect(),
            signature: [0; 64],
        };
        new.signature = keys.sign(&new.statement());
        new
    }

    fn statement(&self) -> Statement {
        let mut hasher = Hasher::default();
        for (signer, digest) in &self.changes {
            hasher.update(&[signer.0]);
            hasher.update(digest);
        }
        Statement::new(StatementKind::NewView, self.view, 0, hasher.finish())
    }

    pub(crate) fn is_valid(&self, keys: &dyn StatementVerifier, sizes: &QuorumSizes) -> bool {
        self.signer == sizes.leader(self.view)
            && self.changes.len() == sizes.quorum
            && self.changes.is_sorted_by(|(a, _), (b, _)| a < b)
            && keys.is_valid(self.signer, &self.statement(), &self.signature)
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u8(self.signer.0).u64(self.view);
        out.u8(self.changes.len() as u8);
        for (signer, digest) in &self.changes {
            out.u8(signer.0).bytes(digest);
        }
        out.bytes(&self.signature);
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            signer: Signer(reader.u8()?),
            view: reader.term_or_index()?,
            changes: parse_list(reader.u8()?, BFT_MEMBERS_MAX, || {
                Ok((Signer(reader.u8()?), reader.array()?))
            })?,
            signature: reader.array()?,
        })
    }
}

/// The sequence numbers already assigned when a view begins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ViewStart {
    /// The new leader's proposals start after this sequence number.
    pub through: Sequence,
    pub chosen: Vec<(Sequence, Digest)>,
}

impl ViewStart {
    /// Derives the start of a view from `changes`. Batches that may have been decided keep their sequence numbers, and
    /// empty batches fill the gaps.
    pub fn from_changes(changes: &[Arc<ViewChange>]) -> Self {
        let base = changes.iter().map(|it| it.checkpoint.state.sequence);
        let base = base.max().unwrap_or_default();
        let prepared = || changes.iter().flat_map(|it| &it.prepared);
        let through = prepared().map(|it| it.sequence).fold(base, u64::max);
        let choose = |sequence| {
            let candidates = prepared().filter(|it| it.sequence == sequence);
            let latest = candidates.max_by_key(|it| (it.view, it.digest));
            let digest =
                latest.map_or_else(|| RequestBatch::new(Vec::new()).digest(), |it| it.digest);
            (sequence, digest)
        };
        Self {
            through,
            chosen: (base + 1..=through).map(choose).collect(),
        }
    }

    pub fn emit(&self, out: &mut WireWriter<'_>) {
        out.u64(self.through).u8(self.chosen.len() as u8);
        for (sequence, digest) in &self.chosen {
            out.u64(*sequence).bytes(digest);
        }
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let through = reader.term_or_index()?;
        let count = reader.u8()?;
        let one = |_| Ok((reader.term_or_index()?, reader.array()?));
        Ok(Self {
            through,
            chosen: (0..count).map(one).collect::<Result<_, _>>()?,
        })
    }
}
