//! Linearisable reads: a quorum confirms that the local ledger is current.
//!
//! Each member responds with the last batch that its vote may have helped to decide. A decided batch has the votes of a
//! quorum, so in any quorum of responses, an honest member reports that batch or a later one. Reads need no signatures
//! or disk writes.

use crate::message::BftMessage;
use crate::rate_limit::PeerCost;
use crate::replica::{Bft, Recipients};
use crate::statement::Signer;
use crate::view_change::ViewPhase;
use crate::{BFT_READS_MAX, BftError, Sequence};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;

/// Responses from other members, by read ID.
pub(crate) type QuorumReads = SortedMap<u64, SortedMap<Signer, Sequence>>;

impl Bft {
    /// Starts a read. `id` must be random, so that responses to earlier reads are not counted for this one.
    pub fn begin_read(&mut self, now: Instant, id: u64) -> Result<(), BftError> {
        self.check_membership()?;
        if self.reads.len() == BFT_READS_MAX {
            return Err(BftError::TooManyReads);
        }
        self.reads.insert(id, SortedMap::new());
        self.outbox.send_now(Recipients::All, &BftMessage::Read(id));
        self.next_status = self
            .next_status
            .min(now + self.start.settings.status_interval);
        Ok(())
    }

    /// Whether the local ledger holds everything decided before the read began.
    pub fn is_read_ready(&self, id: u64) -> bool {
        let others = self.reads.get(&id).into_iter().flatten();
        let responses = others.map(|(_, it)| *it).chain([self.read_index()]);
        let confirmed = responses.filter(|it| *it <= self.ledger.sequence());
        self.is_active() && confirmed.count() >= self.sizes.quorum
    }

    pub fn end_read(&mut self, id: u64) {
        self.reads.remove(&id);
    }

    pub(crate) fn resend_reads(&mut self) {
        for id in self.reads.keys() {
            self.outbox
                .send_now(Recipients::All, &BftMessage::Read(*id));
        }
    }

    pub(crate) fn on_read(&mut self, from: Signer, id: u64) {
        if self.try_charge(from, PeerCost::Read) {
            let response = BftMessage::ReadIndex(id, self.read_index());
            self.outbox.send_now(Recipients::One(from), &response);
        }
    }

    pub(crate) fn on_read_index(&mut self, from: Signer, id: u64, read_index: Sequence) {
        if let Some(responses) = self.reads.get_mut(&id) {
            let lowest = responses.entry(from).or_insert(read_index);
            *lowest = read_index.min(*lowest);
        }
    }

    fn read_index(&self) -> Sequence {
        let prepared = self.slots.iter().filter_map(|it| it.prepared.as_ref());
        // Skip batches that a later view left out, because they cannot have been decided.
        let possible = prepared.filter(|it| {
            let is_changing = matches!(self.phase, ViewPhase::Changing { .. });
            is_changing || it.view == self.view || it.sequence <= self.view_start.through
        });
        possible.fold(self.ledger.sequence(), |last, it| last.max(it.sequence))
    }
}
