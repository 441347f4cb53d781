//! One member: what it gets, what it gives, and who handles it.

use crate::batch::Request;
use crate::change::Consent;
use crate::changing::{Candidate, Entered, Stage};
use crate::checking::Checking;
use crate::credit::{Charge, Credit};
use crate::ledger::{Decided, Ledger};
use crate::lineage::Lineage;
use crate::members::{Member, Members};
use crate::message::Message;
use crate::opening::{Opening, ViewChange};
use crate::outbox::{Outbox, To};
use crate::reading::Reads;
use crate::record::Record;
use crate::recovery::Recovered;
use crate::requests::Requests;
use crate::slot::Slot;
use crate::state::State;
use crate::statement::{Keyring, Kind, Signatures, Signed, Signer, Statement};
use crate::view::{Counters, Trouble};
use crate::{BFT_TEXT_BYTES_MAX, EraNumber, Refusal, Sequence, Settings, Sizes, View};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::time::Instant;
use rayos_wal::{Durable, Lsn};

pub struct Bft {
    pub(crate) me: Signer,
    pub(crate) sizes: Sizes,
    pub(crate) start: Start,
    pub(crate) lineage: Lineage,
    pub(crate) keys: Arc<dyn Signatures>,
    pub(crate) checking: Checking,
    pub(crate) reads: Reads,
    pub(crate) now: Instant,
    /// The view that it takes part in, or wants.
    pub(crate) view: View,
    pub(crate) stage: Stage,
    /// What the view that it entered last began with.
    pub(crate) opening: Opening,
    /// Convinces others of that view; a restart forgets it.
    pub(crate) entered: Option<Entered>,
    pub(crate) candidate: Option<Candidate>,
    /// The newest that each member has said.
    pub(crate) changes: Vec<Option<Arc<ViewChange>>>,
    /// Views that have failed since the last entry.
    pub(crate) attempts: u32,
    /// Behind the last batch that it has executed.
    pub(crate) state: State,
    pub(crate) ledger: Ledger,
    /// The numbers behind the ledger's last one.
    pub(crate) slots: VecDeque<Slot>,
    pub(crate) requests: Requests,
    pub(crate) outbox: Outbox,
    pub(crate) view_record: Option<Lsn>,
    pub(crate) handover_records: BTreeMap<EraNumber, Lsn>,
    pub(crate) credits: Vec<Credit>,
    pub(crate) ask_at: Instant,
    /// The view change timer counts from no earlier than this; pauses of the node move it.
    pub(crate) timer_start_min: Instant,
    pub(crate) asked: u8,
    /// How far each member was when it last asked.
    pub(crate) told: Vec<(Sequence, View, bool)>,
    pub(crate) trouble: Option<Trouble>,
    /// Members that have signed two different votes, by their bits.
    pub(crate) liars: u32,
    pub(crate) counters: Counters,
}

#[derive(Clone)]
pub struct Start {
    pub own: Member,
    pub founders: Members,
    pub settings: Settings,
    pub keyring: Rc<dyn Keyring>,
}

impl Bft {
    pub(crate) fn resume(recovered: Recovered, start: Start, now: Instant) -> Self {
        let era = recovered.lineage.present();
        let (me, members) = (era.signer(&start.own), era.members.list().len());
        let mut bft = Self {
            me,
            sizes: (start.settings.sizes)(members),
            keys: start.keyring.keys(era),
            start,
            lineage: recovered.lineage,
            checking: Checking::default(),
            reads: Reads::default(),
            now,
            view: recovered.view,
            stage: match recovered.is_entered {
                true => Stage::Agreeing,
                false => Stage::Changing { quorum_since: None },
            },
            opening: recovered.opening,
            entered: None,
            candidate: None,
            changes: (0..members).map(|_| None).collect(),
            attempts: 0,
            state: recovered.ledger.newest().state.clone(),
            ledger: recovered.ledger,
            slots: recovered.slots,
            requests: Requests::new(members),
            outbox: recovered.outbox,
            handover_records: recovered.handover_records,
            view_record: None,
            credits: (0..members).map(|_| Credit::default()).collect(),
            ask_at: now,
            timer_start_min: Instant::ZERO,
            asked: me.0,
            told: alloc::vec![(0, 0, false); members],
            trouble: None,
            liars: 0,
            counters: Counters::default(),
        };
        for request in recovered.requests {
            // It may have been signed in an earlier era.
            let request = Request::new(me, request.number, request.text, &*bft.keys);
            let tell_at = now + bft.start.settings.asking;
            if bft.requests.has_room(&request, &bft.state.numbers) {
                bft.requests.add(request.clone(), now, tell_at);
                bft.outbox.record(Record::Request(request));
            }
        }
        bft.go_on_with_view();
        bft
    }

    /// Wants an entry in the ledger; its number tells it from this member's other ones.
    pub fn append(&mut self, now: Instant, text: &[u8]) -> Result<u64, Refusal> {
        match Consent::parse(text) {
            // It may come from a stranger, through an application that runs on all nodes.
            Some(_) => Err(Refusal::Reserved),
            None => self.request(now, text),
        }
    }

    pub(crate) const fn check_membership(&self) -> Result<(), Refusal> {
        match (self.trouble, self.me) {
            (Some(_), _) => Err(Refusal::Stopped),
            (_, Signer::OUTSIDER) => Err(Refusal::Outsider),
            _ => Ok(()),
        }
    }

    pub(crate) fn request(&mut self, now: Instant, text: &[u8]) -> Result<u64, Refusal> {
        self.now = now;
        self.check_membership()?;
        if text.len() > BFT_TEXT_BYTES_MAX {
            return Err(Refusal::TooLong);
        }
        let executed = self.state.number(self.me);
        let number = self.requests.last_number(self.me);
        let number = number.unwrap_or_default().max(executed) + 1;
        let request = Request::new(self.me, number, text.into(), &*self.keys);
        if !self.requests.has_room(&request, &self.state.numbers) {
            return Err(Refusal::Full);
        }
        let tell_at = now + self.start.settings.telling;
        self.requests.add(request.clone(), now, tell_at);
        self.outbox.record(Record::Request(request.clone()));
        let leader = self.sizes.leader(self.view);
        if leader != self.me {
            self.outbox.say(To::One(leader), Message::Request(request));
        }
        Ok(number)
    }

    pub(crate) fn hear(&mut self, from: Signer, message: Message) {
        match message {
            Message::Request(request) => self.on_request(from, request),
            Message::Proposal(vote, batch) => self.on_proposal(from, &vote, batch),
            Message::Vote(vote) => self.on_vote(from, &vote),
            Message::ViewChange(change) => self.on_view_change(change),
            Message::NewView(new) => self.on_new_view(new),
            Message::Status(status) => self.on_status(from, &status),
            Message::Content(sequence, batch) => self.on_content(sequence, batch),
            Message::Decided(batch, checkpoint) => self.on_decided(batch, checkpoint),
            Message::Checkpoint(checkpoint) => self.on_checkpoint(from, checkpoint),
            Message::Read(number) => self.on_read(from, number),
            Message::Reach(number, reach) => self.on_reach(from, number, reach),
        }
    }

    /// Does what is due, and what waited for the disk.
    pub(crate) fn step(&mut self, now: Instant, durable: Durable) {
        self.now = now;
        self.outbox.on_durable(durable);
        loop {
            self.go_on();
            let Some(own) = self.outbox.release() else {
                break;
            };
            match own {
                Message::Proposal(vote, _) | Message::Vote(vote) => self.count(&vote),
                Message::ViewChange(change) => self.keep_change(change),
                _ => {}
            }
        }
        if self.is_active() {
            self.mind_time();
            self.maybe_propose();
            self.maybe_ask();
        }
    }

    pub fn next_deadline(&self) -> Instant {
        if !self.is_active() {
            return Instant::FAR_FUTURE;
        }
        let deadlines = [self.change_at(), self.requests.next_tell(self.me)];
        let others = deadlines.into_iter().flatten().min();
        others.map_or(self.ask_at, |at| at.min(self.ask_at))
    }

    /// Gives `append` the records that are to be written, as long as it takes them.
    pub fn persist(&mut self, append: &mut dyn FnMut(&[u8]) -> Option<Lsn>) {
        let (ledger, requests) = (&mut self.ledger, &mut self.requests);
        let (view_record, handovers) = (&mut self.view_record, &mut self.handover_records);
        self.outbox
            .persist(append, &mut |record, lsn| match record {
                Record::Request(request) => requests.on_written(request, lsn),
                Record::View(..) => *view_record = Some(lsn),
                Record::Decided(decided) => {
                    ledger.on_written(decided.checkpoint.state.sequence, lsn);
                }
                Record::Handover(last) => {
                    handovers.insert(last.state.era, lsn);
                }
                _ => {}
            });
    }

    /// What is before it in the log on the disk is not needed any more.
    pub fn needed_from(&mut self, durable: Durable) -> Option<Lsn> {
        let oldest = self.ledger.oldest_record()?;
        let view = self.view_record.filter(|view| durable.covers(*view))?;
        if view < oldest {
            // It moves to the end, and the rest can go next time.
            self.view_record = None;
            self.record_view();
            return None;
        }
        if !self.keep_lineage(oldest, durable) {
            return None;
        }
        let request = self.requests.oldest_record(self.me);
        Some(request.map_or(oldest, |request| request.min(oldest)))
    }

    pub const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Of the present era.
    pub fn keys(&self) -> Arc<dyn Signatures> {
        self.keys.clone()
    }

    /// What the last batch has led to that this member has executed.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// The next batch of the ledger, for the layer above.
    pub fn next_decided(&mut self) -> Option<Arc<Decided>> {
        self.ledger.next()
    }

    /// Who has no credit left is not answered.
    pub(crate) fn pay(&mut self, from: Signer, charge: Charge) -> bool {
        let credit = self.credits.get_mut(from.index());
        let has_paid = credit.is_some_and(|credit| credit.pay(self.now, charge));
        self.counters.ignored += u64::from(!has_paid);
        has_paid
    }

    pub(crate) fn leader(&self) -> Signer {
        self.sizes.leader(self.view)
    }

    pub(crate) fn is_agreeing(&self, view: View) -> bool {
        view == self.view && matches!(self.stage, Stage::Agreeing)
    }

    pub(crate) fn slot(&mut self, sequence: Sequence) -> Option<&mut Slot> {
        let index = sequence.checked_sub(self.ledger.sequence() + 1)?;
        self.slots.get_mut(usize::try_from(index).ok()?)
    }

    /// Votes, once its records are on the disk.
    pub(crate) fn vote(&mut self, kind: Kind, sequence: Sequence, digest: Digest) -> Signed {
        let view = match kind {
            Kind::Executed => 0,
            _ => self.view,
        };
        let statement = Statement {
            kind,
            view,
            sequence,
            digest,
        };
        Signed::new(self.me, statement, &*self.keys)
    }
}
