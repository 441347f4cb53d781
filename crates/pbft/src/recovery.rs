//! What a member knew when the power went, from its log.

use crate::batch::{Numbered, Request};
use crate::ledger::Ledger;
use crate::lineage::Lineage;
use crate::machine::Start;
use crate::opening::{Opening, Prepared};
use crate::outbox::Outbox;
use crate::record::Record;
use crate::slot::Slot;
use crate::state::Checkpoint;
use crate::statement::Signer;
use crate::{BFT_WINDOW, EraNumber, Settings, View};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::Unreadable;
use rayos_wal::Lsn;

pub struct Recovery {
    view: View,
    /// Of the view that was entered last.
    opening: Option<Opening>,
    ledger: Ledger,
    accepted: Vec<(View, Numbered)>,
    prepared: Vec<Prepared>,
    requests: Vec<Request>,
    handovers: BTreeMap<EraNumber, (Lsn, Arc<Checkpoint>)>,
}

pub struct Recovered {
    pub view: View,
    pub is_entered: bool,
    pub opening: Opening,
    pub ledger: Ledger,
    pub slots: VecDeque<Slot>,
    pub requests: Vec<Request>,
    pub lineage: Lineage,
    pub handover_records: BTreeMap<EraNumber, Lsn>,
    pub outbox: Outbox,
}

impl Recovered {
    /// A member that has said nothing in its era.
    pub fn new(lineage: Lineage, ledger: Ledger) -> Self {
        let members = lineage.present().members.list().len();
        Self {
            view: 0,
            is_entered: true,
            opening: Opening::default(),
            ledger,
            slots: (0..BFT_WINDOW).map(|_| Slot::new(members)).collect(),
            requests: Vec::new(),
            lineage,
            handover_records: BTreeMap::new(),
            outbox: Outbox::default(),
        }
    }
}

impl Default for Recovery {
    fn default() -> Self {
        // A log that has given up its first records begins anywhere.
        let first = Arc::new(Checkpoint::first(0));
        let settings = Settings::default();
        Self {
            view: 0,
            opening: Some(Opening::default()),
            ledger: Ledger::new(first, settings.ledger_bytes_max),
            accepted: Vec::new(),
            prepared: Vec::new(),
            handovers: BTreeMap::new(),
            requests: Vec::new(),
        }
    }
}

impl Recovery {
    pub fn learn(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), Unreadable> {
        match Record::parse(record)? {
            Record::Request(request) => self.requests.push(request),
            Record::View(view, opening) => {
                self.view = view;
                self.opening = opening;
            }
            Record::Accepted(view, numbered) => self.accepted.push((view, numbered)),
            Record::Prepared(prepared) => self.prepared.push(prepared),
            Record::Decided(decided) => self.ledger.add(decided, Some(lsn)),
            Record::Checkpoint(checkpoint) => self.ledger.jump(checkpoint),
            Record::Handover(last) => {
                self.handovers.insert(last.state.era, (lsn, last));
            }
            Record::Era(first, me) => self.begin_era(first, me),
        }
        let newest = &self.ledger.newest().state;
        (self.accepted).retain(|(_, it)| it.sequence > newest.sequence);
        self.prepared.retain(|it| it.sequence > newest.sequence);
        self.requests
            .retain(|it| it.number > newest.number(it.author));
        Ok(())
    }

    fn begin_era(&mut self, first: Arc<Checkpoint>, me: Signer) {
        self.ledger.jump(first);
        (self.view, self.opening) = (0, Some(Opening::default()));
        self.accepted.clear();
        self.prepared.clear();
        self.requests.retain(|_| me != Signer::OUTSIDER);
        self.requests.iter_mut().for_each(|it| it.author = me);
    }

    pub(crate) fn finish(mut self, start: &Start) -> Result<Recovered, Unreadable> {
        let mut lineage = Lineage::new(start.founders.clone());
        let mut handover_records = BTreeMap::new();
        for era in 0..self.ledger.newest().state.era {
            let (record, last) = self.handovers.remove(&era).ok_or(Unreadable::OutOfOrder)?;
            lineage.push(last);
            handover_records.insert(era, record);
        }
        if self.ledger.sequence() == 0 {
            self.ledger.jump(lineage.present().first.clone());
        }
        self.ledger.bytes_max = start.settings.ledger_bytes_max;
        let base = self.ledger.sequence() + 1;
        let mut recovered = Recovered::new(lineage, self.ledger);
        let slots = &mut recovered.slots;
        let index = |sequence: u64| (sequence - base) as usize;
        for (view, numbered) in self.accepted {
            if let Some(slot) = slots.get_mut(index(numbered.sequence)) {
                if view == self.view && self.opening.is_some() {
                    slot.chosen = Some(numbered.batch.digest());
                }
                slot.keep(numbered.batch);
            }
        }
        for prepared in self.prepared {
            if let Some(slot) = slots.get_mut(index(prepared.sequence)) {
                slot.prepared = Some(prepared);
            }
        }
        for (sequence, digest) in self.opening.iter().flat_map(|it| &it.chosen) {
            if let Some(slot) = sequence
                .checked_sub(base)
                .and_then(|it| slots.get_mut(it as usize))
            {
                slot.chosen = Some(*digest);
            }
        }
        Ok(Recovered {
            view: self.view,
            is_entered: self.opening.is_some(),
            opening: self.opening.unwrap_or_default(),
            requests: self.requests,
            handover_records,
            ..recovered
        })
    }
}
