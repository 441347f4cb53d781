//! PBFT's WAL records and their encoding.

use crate::ViewNumber;
use crate::batch::{LedgerRequest, RequestBatch, SequencedBatch};
use crate::ledger::DecidedBatch;
use crate::new_view::{PreparedCertificate, ViewStart};
use crate::state::{LedgerCheckpoint, LedgerState};
use crate::statement::{QuorumCertificate, Signer};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};

const VERSION: u8 = 1;

/// A WAL record; durable before any message that depends on it is sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BftRecord {
    /// A local request, which is resent until it is in the ledger.
    Request(LedgerRequest),
    /// This member has left all earlier views; with a `ViewStart`, it has entered this one.
    View(ViewNumber, Option<ViewStart>),
    /// This member votes for the batch in this view.
    Accepted(ViewNumber, SequencedBatch),
    Prepared(PreparedCertificate),
    Decided(Arc<DecidedBatch>),
    /// This member lagged too far and skipped to this checkpoint.
    Checkpoint(Arc<LedgerCheckpoint>),
    /// The final checkpoint of an epoch; rewritten before the WAL is truncated past it.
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
            Self::Accepted(view, sequenced) => {
                out.u8(3).u64(*view).u64(sequenced.sequence);
                sequenced.batch.emit(&mut out);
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
        let mut reader = WireReader::new(bytes, VERSION)?;
        let record = match reader.u8()? {
            1 => Self::Request(LedgerRequest::parse(&mut reader)?),
            2 => {
                let (view, is_entered) = (reader.number()?, reader.flag()?);
                let view_start = is_entered.then(|| ViewStart::parse(&mut reader));
                Self::View(view, view_start.transpose()?)
            }
            3 => {
                let (view, sequence) = (reader.number()?, reader.number()?);
                let batch = RequestBatch::parse(&mut reader)?;
                Self::Accepted(view, SequencedBatch { sequence, batch })
            }
            4 => Self::Prepared(PreparedCertificate::parse(&mut reader)?),
            kind @ (5 | 7) => {
                let (before, batch) = (
                    LedgerState::parse(&mut reader)?,
                    RequestBatch::parse(&mut reader)?,
                );
                let mut state = before.clone();
                match kind {
                    // Earlier kernels wrote both states.
                    5 => state = LedgerState::parse(&mut reader)?,
                    _ => state.apply(&batch),
                }
                let proof = QuorumCertificate::parse(&mut reader)?;
                let checkpoint = Arc::new(LedgerCheckpoint { state, proof });
                Self::Decided(Arc::new(DecidedBatch {
                    before,
                    batch,
                    checkpoint,
                }))
            }
            6 => Self::Checkpoint(Arc::new(LedgerCheckpoint::parse(&mut reader)?)),
            8 => Self::Handover(Arc::new(LedgerCheckpoint::parse(&mut reader)?)),
            9 => Self::Epoch(
                Arc::new(LedgerCheckpoint::parse(&mut reader)?),
                Signer(reader.u8()?),
            ),
            _ => return Err(DecodeError::Malformed),
        };
        reader.end()?;
        Ok(record)
    }
}
