//! Another member is to lead, because the present one seems not to.
//!
//! A member that has asked for a view takes part in no earlier one any more. If it is alone with that, it waits: the
//! others need it no more than one that is silent, and its next chance comes with the next view.

use crate::catching_up::SOON;
use crate::machine::Bft;
use crate::message::Message;
use crate::opening::{NewView, Opening, ViewChange};
use crate::outbox::To;
use crate::record::Record;
use crate::slot::Slot;
use crate::statement::{Kind, Signer};
use crate::{Batch, View};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::pause::Pause;
use rayos_base::time::{Duration, Instant};

/// Patience doubles with each view that has failed, up to 16 times the first one.
const DOUBLINGS_MAX: u32 = 4;

pub enum Stage {
    Agreeing,
    Changing {
        /// Since when enough others want this view or a later one, too.
        quorum_since: Option<Instant>,
    },
}

/// A view that has begun, with what convinces others of it.
pub struct Entered {
    pub new: Arc<NewView>,
    pub changes: Vec<Arc<ViewChange>>,
}

/// A view whose reasons are not all here yet.
pub struct Candidate {
    pub new: Arc<NewView>,
    pub found: Vec<Option<Arc<ViewChange>>>,
}

impl Candidate {
    fn misses(&self, change: &ViewChange) -> Option<usize> {
        let named = (change.signer, change.digest());
        let place = self.new.changes.iter().position(|it| *it == named)?;
        self.found[place].is_none().then_some(place)
    }
}

impl Bft {
    /// When this member wants another leader, if nothing happens.
    pub(crate) fn change_at(&self) -> Option<Instant> {
        self.timer_start().map(|since| since + self.patience())
    }

    /// Takes a pause of this node out of the view change timer.
    pub fn on_pause(&mut self, pause: Pause) {
        if let Some(since) = self.timer_start() {
            self.timer_start_min = since;
            pause.exclude(&mut self.timer_start_min);
        }
    }

    fn timer_start(&self) -> Option<Instant> {
        let since = match self.stage {
            Stage::Agreeing => {
                // Also one that was executed here: without a new view, it may never get its certificate.
                let waits = |slot: &&Slot| slot.chosen.is_some();
                let slots = self.slots.iter().filter(waits).map(|slot| slot.chosen_at);
                let request = self.requests.waiting_since(&self.state.numbers);
                slots.chain(request).min()
            }
            Stage::Changing { quorum_since } => quorum_since,
        };
        since.map(|since| since.max(self.timer_start_min))
    }

    fn patience(&self) -> Duration {
        let factor = 1 << self.attempts.min(DOUBLINGS_MAX);
        Duration::from_nanos(self.start.settings.patience.as_nanos() * factor)
    }

    pub(crate) fn mind_time(&mut self) {
        if self.change_at().is_some_and(|at| at <= self.now) {
            self.want_view(self.view + 1);
        }
    }

    fn want_view(&mut self, view: View) {
        self.view = view;
        self.stage = Stage::Changing { quorum_since: None };
        self.attempts += 1;
        self.counters.view_changes += 1;
        self.slots.iter_mut().for_each(Slot::begin_view);
        self.candidate = self.candidate.take().filter(|it| it.new.view >= view);
        self.record_view();
        self.say_change();
    }

    pub(crate) fn record_view(&mut self) {
        let is_entered = matches!(self.stage, Stage::Agreeing);
        let opening = is_entered.then(|| self.opening.clone());
        self.outbox.record(Record::View(self.view, opening));
    }

    fn say_change(&mut self) {
        let prepared = self.slots.iter().filter_map(|slot| slot.prepared.clone());
        let (newest, prepared) = (self.ledger.newest().clone(), prepared.collect());
        let change = ViewChange::new(self.me, self.view, newest, prepared, &*self.keys);
        let message = Message::ViewChange(Arc::new(change));
        self.outbox.say(To::All, message);
    }

    /// A restart says again what was said before it, in case nobody has heard that.
    pub(crate) fn go_on_with_view(&mut self) {
        self.record_view();
        if matches!(self.stage, Stage::Changing { .. }) {
            return self.say_change();
        }
        for index in 0..self.slots.len() {
            let prepared = self.slots[index].prepared.as_ref();
            let prepared = prepared.filter(|it| it.view == self.view);
            if let Some((sequence, digest)) = prepared.map(|it| (it.sequence, it.digest)) {
                let vote = self.vote(Kind::Commit, sequence, digest);
                self.outbox.say(To::All, Message::Vote(vote));
            }
        }
    }

    /// Could this member enter that view?
    fn is_ahead(&self, view: View) -> bool {
        match self.stage {
            Stage::Agreeing => view > self.view,
            Stage::Changing { .. } => view >= self.view,
        }
    }

    pub(crate) fn on_view_change(&mut self, change: Arc<ViewChange>) {
        let known = self.changes.get(change.signer.index());
        let Some(known) = known.map(|known| known.as_ref().map(|known| known.view)) else {
            return;
        };
        let is_newer = self.is_ahead(change.view) && known.is_none_or(|it| it < change.view);
        let place = self.candidate.as_ref().and_then(|it| it.misses(&change));
        let first = self.lineage.present().first.clone();
        if !is_newer && place.is_none()
            || !self.trust(|keys, sizes| change.is_valid(keys, sizes, &first))
        {
            return;
        }
        if let (Some(place), Some(candidate)) = (place, &mut self.candidate) {
            candidate.found[place] = Some(change.clone());
            self.maybe_enter();
        }
        self.keep_change(change);
    }

    /// One that was checked, or an own one that is on the disk.
    pub(crate) fn keep_change(&mut self, change: Arc<ViewChange>) {
        let known = &mut self.changes[change.signer.index()];
        if known.as_ref().is_none_or(|known| known.view < change.view) {
            *known = Some(change);
        }
        self.maybe_join();
        self.maybe_lead();
        let wanted = self.changes.iter().flatten();
        let count = wanted.filter(|it| it.view >= self.view).count();
        if let Stage::Changing { quorum_since } = &mut self.stage
            && count >= self.sizes.quorum
        {
            quorum_since.get_or_insert(self.now);
        }
    }

    /// If more want a later view than can lie, an honest member is among them.
    fn maybe_join(&mut self) {
        let wanted = self.changes.iter().flatten().map(|it| it.view);
        let later = || wanted.clone().filter(|view| *view > self.view);
        if later().count() > self.sizes.faulty
            && let Some(view) = later().min()
        {
            self.want_view(view);
        }
    }

    fn maybe_lead(&mut self) {
        if self.leader() != self.me || matches!(self.stage, Stage::Agreeing) {
            return;
        }
        let changes = self.changes.iter().flatten();
        let changes = changes.filter(|it| it.view == self.view).cloned();
        let changes: Vec<_> = changes.take(self.sizes.quorum).collect();
        if changes.len() == self.sizes.quorum {
            let new = Arc::new(NewView::new(self.me, self.view, &changes, &*self.keys));
            self.enter(Entered {
                new: new.clone(),
                changes,
            });
            self.outbox.say(To::All, Message::NewView(new));
        }
    }

    pub(crate) fn on_new_view(&mut self, new: Arc<NewView>) {
        let is_known = self
            .candidate
            .as_ref()
            .is_some_and(|it| it.new.view >= new.view);
        let wanted = self.changes.iter().flatten();
        let wanted = wanted.filter(|it| it.view >= new.view).count();
        if is_known
            || !self.is_ahead(new.view)
            // Else a liar could name a view that comes long after the next one, and this member would wait for that.
            || wanted <= self.sizes.faulty
            || !self.trust(|keys, sizes| new.is_valid(keys, sizes))
        {
            return;
        }
        let find = |(signer, digest): &(Signer, _)| {
            let known = self.changes.get(signer.index())?.as_ref();
            known.filter(|it| it.digest() == *digest).cloned()
        };
        let found = new.changes.iter().map(find).collect();
        self.candidate = Some(Candidate { new, found });
        self.maybe_enter();
    }

    /// Enters the new view when all that it rests on is here.
    fn maybe_enter(&mut self) {
        let Some(candidate) = &self.candidate else {
            return;
        };
        let changes: Vec<_> = candidate.found.iter().flatten().cloned().collect();
        let new = candidate.new.clone();
        let is_complete = changes.len() == new.changes.len();
        if is_complete && changes.iter().all(|it| it.view == new.view) {
            self.enter(Entered { new, changes });
        }
    }

    fn enter(&mut self, entered: Entered) {
        self.view = entered.new.view;
        self.stage = Stage::Agreeing;
        self.opening = Opening::of(&entered.changes);
        self.entered = Some(entered);
        self.candidate = None;
        self.record_view();
        self.requests.begin_view(self.now);
        self.slots.iter_mut().for_each(Slot::begin_view);
        let (now, nothing) = (self.now, Batch::new(Vec::new()));
        for (sequence, digest) in self.opening.chosen.clone() {
            if let Some(slot) = self.slot(sequence) {
                slot.chosen = Some(digest);
                slot.chosen_at = now;
                if digest == nothing.digest() {
                    slot.keep(nothing.clone());
                }
            }
        }
        self.ask_at = self.ask_at.min(now + SOON);
    }
}
