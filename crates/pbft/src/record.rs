//! PBFT's WAL records, and their replay after a restart.

use crate::Sequence;
use crate::agreement::SequenceSlot;
use crate::epochs::EpochChain;
use crate::ledger::{DecidedBatch, Ledger, LedgerCheckpoint, LedgerState};
use crate::replica::{BftOutbox, BftStartup};
use crate::requests::{LedgerRequest, RequestBatch};
use crate::statement::{QuorumCertificate, Signer};
use crate::view_change::{PreparedCertificate, ViewStart};
use crate::{BFT_WINDOW, BftConfig, EpochNumber, ViewNumber};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::sorted::SortedMap;
use rayos_wal::Lsn;

const VERSION: u8 = 1;

/// A WAL record. A message that depends on a record is sent only once the record is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BftRecord {
    /// A local request, which is resent until it is in the ledger.
    Request(LedgerRequest),
    /// This member has left all views before the given one. If a `ViewStart` is present, the member has also entered
    /// the given view.
    View(ViewNumber, Option<ViewStart>),
    /// This member votes for the batch in this view.
    Accepted(ViewNumber, Sequence, Arc<RequestBatch>),
    Prepared(PreparedCertificate),
    Decided(Arc<DecidedBatch>),
    /// This member lagged too far and skipped to this checkpoint.
    Checkpoint(Arc<LedgerCheckpoint>),
    /// The final checkpoint of an epoch. This record is appended again before truncation of the WAL would remove it.
    Handover(Arc<LedgerCheckpoint>),
    /// The first checkpoint of a new epoch, and this node's index in it.
    Epoch(Arc<LedgerCheckpoint>, Signer),
}

impl BftRecord {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = WireWriter::new(bytes, VERSION);
        match self {
            Self::Request(request) => request.emit(out.u8(1)),
            Self::View(view, view_start) => {
                out.u8(2).u64(*view).u8(view_start.is_some().into());
                if let Some(view_start) = view_start {
                    view_start.emit(&mut out);
                }
            }
            Self::Accepted(view, sequence, batch) => {
                batch.emit(out.u8(3).u64(*view).u64(*sequence))
            }
            Self::Prepared(prepared) => prepared.emit(out.u8(4)),
            Self::Decided(decided) => {
                decided.before.emit(out.u8(7));
                decided.batch.emit(&mut out);
                decided.checkpoint.proof.emit(&mut out);
            }
            Self::Checkpoint(checkpoint) => checkpoint.emit(out.u8(6)),
            Self::Handover(last) => last.emit(out.u8(8)),
            Self::Epoch(first, me) => {
                first.emit(out.u8(9));
                out.u8(me.0);
            }
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let reader = &mut WireReader::new(bytes, VERSION)?;
        let record = match reader.u8()? {
            1 => Self::Request(LedgerRequest::parse(reader)?),
            2 => {
                let view = reader.term_or_index()?;
                let is_entered = reader.flag()?;
                let view_start = is_entered.then(|| ViewStart::parse(reader));
                Self::View(view, view_start.transpose()?)
            }
            3 => Self::Accepted(
                reader.term_or_index()?,
                reader.term_or_index()?,
                RequestBatch::parse(reader)?,
            ),
            4 => Self::Prepared(PreparedCertificate::parse(reader)?),
            7 => {
                let before = LedgerState::parse(reader)?;
                let batch = RequestBatch::parse(reader)?;
                let mut state = before.clone();
                state.apply(&batch);
                let proof = QuorumCertificate::parse(reader)?;
                let checkpoint = Arc::new(LedgerCheckpoint { state, proof });
                Self::Decided(Arc::new(DecidedBatch {
                    before,
                    batch,
                    checkpoint,
                }))
            }
            6 => Self::Checkpoint(Arc::new(LedgerCheckpoint::parse(reader)?)),
            8 => Self::Handover(Arc::new(LedgerCheckpoint::parse(reader)?)),
            9 => Self::Epoch(
                Arc::new(LedgerCheckpoint::parse(reader)?),
                Signer(reader.u8()?),
            ),
            _ => return Err(DecodeError::Malformed),
        };

        reader.expect_end()?;
        Ok(record)
    }
}

pub struct BftRecovery {
    view: ViewNumber,
    /// The sequence numbers that were already assigned when `view` began. This is `None` if this member has not entered
    /// `view`.
    view_start: Option<ViewStart>,
    ledger: Ledger,
    accepted: Vec<(ViewNumber, Sequence, Arc<RequestBatch>)>,
    prepared: Vec<PreparedCertificate>,
    requests: Vec<LedgerRequest>,
    handovers: SortedMap<EpochNumber, (Lsn, Arc<LedgerCheckpoint>)>,
}

pub(crate) struct RecoveredReplica {
    pub view: ViewNumber,
    pub is_entered: bool,
    pub view_start: ViewStart,
    pub ledger: Ledger,
    pub slots: VecDeque<SequenceSlot>,
    pub requests: Vec<LedgerRequest>,
    pub epochs: EpochChain,
    pub handover_records: SortedMap<EpochNumber, Lsn>,
    pub outbox: BftOutbox,
}

impl RecoveredReplica {
    /// The state of a member that has sent nothing in the current epoch.
    pub(crate) fn new(epochs: EpochChain, ledger: Ledger) -> Self {
        let members = epochs.current().members.list().len();
        Self {
            view: 0,
            is_entered: true,
            view_start: ViewStart::default(),
            ledger,
            slots: (0..BFT_WINDOW)
                .map(|_| SequenceSlot::new(members))
                .collect(),
            requests: Vec::new(),
            epochs,
            handover_records: SortedMap::new(),
            outbox: BftOutbox::default(),
        }
    }
}

impl Default for BftRecovery {
    fn default() -> Self {
        // This ledger is only a placeholder, because a truncated WAL may begin at any state.
        let mut ledger = Ledger::default();
        ledger.bytes_max = BftConfig::default().ledger_bytes_max;
        Self {
            view: 0,
            view_start: Some(ViewStart::default()),
            ledger,
            accepted: Vec::new(),
            prepared: Vec::new(),
            handovers: SortedMap::new(),
            requests: Vec::new(),
        }
    }
}

impl BftRecovery {
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), DecodeError> {
        match BftRecord::parse(record)? {
            BftRecord::Request(request) => self.requests.push(request),
            BftRecord::View(view, view_start) => {
                self.view = view;
                self.view_start = view_start;
            }
            BftRecord::Accepted(view, sequence, batch) => {
                self.accepted.push((view, sequence, batch))
            }
            BftRecord::Prepared(prepared) => self.prepared.push(prepared),
            BftRecord::Decided(decided) => self.ledger.add(decided, Some(lsn)),
            BftRecord::Checkpoint(checkpoint) => self.ledger.skip_to(checkpoint),
            BftRecord::Handover(last) => {
                self.handovers.insert(last.state.epoch, (lsn, last));
            }
            BftRecord::Epoch(first, me) => self.begin_epoch(first, me),
        }
        let newest = &self.ledger.newest().state;
        self.accepted.retain(|it| it.1 > newest.sequence);
        self.prepared.retain(|it| it.sequence > newest.sequence);
        self.requests
            .retain(|it| it.number > newest.last_request_number(it.author));
        Ok(())
    }

    fn begin_epoch(&mut self, first: Arc<LedgerCheckpoint>, me: Signer) {
        self.ledger.skip_to(first);
        self.view = 0;
        self.view_start = Some(ViewStart::default());
        self.accepted.clear();
        self.prepared.clear();
        self.requests.retain(|_| me != Signer::NON_MEMBER);
        self.requests.iter_mut().for_each(|it| it.author = me);
    }

    pub(crate) fn finish(mut self, start: &BftStartup) -> Result<RecoveredReplica, DecodeError> {
        let mut epochs = EpochChain::new(start.founders.clone());
        let mut handover_records = SortedMap::new();
        for epoch in 0..self.ledger.newest().state.epoch {
            let (record, last) = self
                .handovers
                .remove(&epoch)
                .ok_or(DecodeError::OutOfOrder)?;
            epochs.push(last);
            handover_records.insert(epoch, record);
        }

        if self.ledger.sequence() == 0 {
            self.ledger.skip_to(epochs.current().first.clone());
        }
        self.ledger.bytes_max = start.settings.ledger_bytes_max;

        let base = self.ledger.sequence() + 1;
        let mut recovered = RecoveredReplica::new(epochs, self.ledger);
        let slots = &mut recovered.slots;
        let index = |sequence: u64| (sequence - base) as usize;

        for (view, sequence, batch) in self.accepted {
            if let Some(slot) = slots.get_mut(index(sequence)) {
                if view == self.view && self.view_start.is_some() {
                    slot.chosen = Some(batch.digest());
                }
                slot.store(batch);
            }
        }

        for prepared in self.prepared {
            if let Some(slot) = slots.get_mut(index(prepared.sequence)) {
                slot.prepared = Some(prepared);
            }
        }

        for (sequence, digest) in self.view_start.iter().flat_map(|it| &it.chosen) {
            if let Some(slot) = sequence
                .checked_sub(base)
                .and_then(|it| slots.get_mut(it as usize))
            {
                slot.chosen = Some(*digest);
            }
        }

        Ok(RecoveredReplica {
            view: self.view,
            is_entered: self.view_start.is_some(),
            view_start: self.view_start.unwrap_or_default(),
            requests: self.requests,
            handover_records,
            ..recovered
        })
    }
}
