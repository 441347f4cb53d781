//! Reads: a quorum confirms that this member's ledger lacks nothing.
//!
//! Each member answers with the last batch that may have been decided with its vote. A decided batch has the votes of a
//! quorum, so any quorum of answers has an honest one that names it. Nothing is signed or written for a read.

use crate::changing::Stage;
use crate::credit::Charge;
use crate::machine::Bft;
use crate::message::Message;
use crate::outbox::To;
use crate::statement::Signer;
use crate::{BFT_READS_MAX, Refusal, Sequence};
use alloc::collections::BTreeMap;
use rayos_base::time::Instant;

/// The others' answers, by the number of the read.
#[derive(Default)]
pub struct Reads(BTreeMap<u64, BTreeMap<Signer, Sequence>>);

impl Reads {
    /// Other members have to be asked.
    pub fn anew(mut self) -> Self {
        self.0.values_mut().for_each(BTreeMap::clear);
        self
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Bft {
    /// Begins a read with a random number, so that no earlier answer counts for it.
    pub fn read(&mut self, now: Instant, number: u64) -> Result<(), Refusal> {
        self.check_membership()?;
        if self.reads.0.len() == BFT_READS_MAX {
            return Err(Refusal::TooManyReads);
        }
        self.reads.0.insert(number, BTreeMap::new());
        self.outbox.reply(To::All, &Message::Read(number));
        self.ask_at = self.ask_at.min(now + self.start.settings.asking);
        Ok(())
    }

    /// Has the ledger here everything that was decided when that read began?
    pub fn is_read(&self, number: u64) -> bool {
        let others = self.reads.0.get(&number).into_iter().flatten();
        let answers = others.map(|(_, it)| *it).chain([self.reach()]);
        let confirmed = answers.filter(|it| *it <= self.ledger.sequence());
        self.is_active() && confirmed.count() >= self.sizes.quorum
    }

    pub fn end_read(&mut self, number: u64) {
        self.reads.0.remove(&number);
    }

    pub(crate) fn repeat_reads(&mut self) {
        for number in self.reads.0.keys() {
            self.outbox.reply(To::All, &Message::Read(*number));
        }
    }

    pub(crate) fn on_read(&mut self, from: Signer, number: u64) {
        if self.pay(from, Charge::Read) {
            let answer = Message::Reach(number, self.reach());
            self.outbox.reply(To::One(from), &answer);
        }
    }

    pub(crate) fn on_reach(&mut self, from: Signer, number: u64, reach: Sequence) {
        if let Some(answers) = self.reads.0.get_mut(&number) {
            let least = answers.entry(from).or_insert(reach);
            *least = reach.min(*least);
        }
    }

    fn reach(&self) -> Sequence {
        let prepared = self.slots.iter().filter_map(|it| it.prepared.as_ref());
        // What a later view has left out was not decided.
        let possible = prepared.filter(|it| {
            let is_changing = matches!(self.stage, Stage::Changing { .. });
            is_changing || it.view == self.view || it.sequence <= self.opening.through
        });
        possible.fold(self.ledger.sequence(), |last, it| last.max(it.sequence))
    }
}
