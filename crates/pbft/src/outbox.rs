//! Pending WAL records, and the messages that wait for them.
//!
//! Invariant: a message is sent, and a member's own vote counts, only once every record queued before it is durable. A
//! power cut therefore cannot make a member forget anything it has sent.

use crate::message::BftMessage;
use crate::record::BftRecord;
use crate::statement::Signer;
use crate::{BFT_MEMBERS_MAX, BFT_REPLIES_MAX};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_wal::{Durable, Lsn};

#[derive(Default)]
pub(crate) struct BftOutbox {
    records: VecDeque<BftRecord>,
    /// Number of records queued since start-up, and how many of them are durable.
    queued: u64,
    durable: u64,
    written: VecDeque<(u64, Lsn)>,
    waiting: VecDeque<Waiting>,
    ready: VecDeque<(Recipients, Arc<[u8]>)>,
    scratch: Vec<u8>,
    pub replies_dropped: u64,
}

struct Waiting {
    records_needed: u64,
    to: Recipients,
    message: BftMessage,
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
        let records_needed = self.queued;
        self.waiting.push_back(Waiting {
            records_needed,
            to,
            message,
        });
    }

    /// Sends a message that promises nothing new. It is dropped if the queue is full.
    pub(crate) fn send_now(&mut self, to: Recipients, message: &BftMessage) {
        match self.ready.len() < BFT_REPLIES_MAX {
            true => self.ready.push_back((to, message.bytes())),
            false => self.replies_dropped += 1,
        }
    }

    /// Passes pending records to `append` until it returns `None`.
    pub(crate) fn persist(
        &mut self,
        append: &mut dyn FnMut(&[u8]) -> Option<Lsn>,
        on_written: &mut dyn FnMut(&BftRecord, Lsn),
    ) {
        while let Some(record) = self.records.front() {
            record.emit(&mut self.scratch);
            let Some(lsn) = append(&self.scratch) else {
                return;
            };
            on_written(record, lsn);
            self.records.pop_front();
            let number = self.queued - self.records.len() as u64;
            self.written.push_back((number, lsn));
        }
    }

    pub(crate) fn on_durable(&mut self, durable: Durable) {
        while let Some((number, lsn)) = self.written.front()
            && durable.covers(*lsn)
        {
            self.durable = *number;
            self.written.pop_front();
        }
    }

    /// Releases messages whose records are durable. Returns the next broadcast, for local delivery.
    pub(crate) fn release(&mut self) -> Option<BftMessage> {
        while let Some(first) = self.waiting.front()
            && first.records_needed <= self.durable
        {
            let Waiting { to, message, .. } = self.waiting.pop_front()?;
            let is_for_all = to == Recipients::All;
            self.ready.push_back((to, message.bytes()));
            if is_for_all {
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
