//! PBFT messages and their wire format.

use crate::ledger::LedgerCheckpoint;
use crate::requests::{LedgerRequest, RequestBatch};
use crate::statement::{SignedStatement, Signer};
use crate::view_change::{NewView, ViewChange};
use crate::{Sequence, ViewNumber};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BftMessage {
    Request(LedgerRequest),
    /// The leader's prepare vote and its batch (PBFT's pre-prepare).
    Proposal(SignedStatement, Arc<RequestBatch>),
    Vote(SignedStatement),
    ViewChange(Arc<ViewChange>),
    NewView(Arc<NewView>),
    StatusMessage(StatusMessage),
    /// The batch chosen for a sequence number, for a member that lacks it.
    Batch(Sequence, Arc<RequestBatch>),
    /// The next batch and the resulting checkpoint, for a lagging member.
    Decided(Arc<RequestBatch>, Arc<LedgerCheckpoint>),
    /// The latest checkpoint, for a member that is too far behind to catch up batch by batch.
    Checkpoint(Arc<LedgerCheckpoint>),
    /// Asks for the highest sequence number that may have been decided. The field is the ID of the read.
    Read(u64),
    ReadIndex(u64, Sequence),
}

/// A report of a member's progress. It tells the other members which data to send to that member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatusMessage {
    /// The current view, or the requested one if `is_changing`.
    pub view: ViewNumber,
    pub is_changing: bool,
    pub certified: Sequence,
    /// Bitmap of the slots after `certified` whose batch is missing.
    pub missing_batches: u8,
    /// Bitmap of the members whose view changes for `changes_view` have arrived.
    pub has_changes: u32,
    pub changes_view: ViewNumber,
    /// The member designated to send large messages.
    pub replier: Signer,
}

impl BftMessage {
    pub fn to_bytes(&self) -> Arc<[u8]> {
        let mut bytes = Vec::new();
        self.emit(&mut WireWriter::new(&mut bytes, VERSION));
        bytes.into()
    }

    fn emit(&self, out: &mut WireWriter<'_>) {
        match self {
            Self::Request(request) => request.emit(out.u8(1)),
            Self::Proposal(vote, batch) => {
                vote.emit(out.u8(2));
                batch.emit(out);
            }
            Self::Vote(vote) => vote.emit(out.u8(3)),
            Self::ViewChange(change) => change.emit(out.u8(4)),
            Self::NewView(new) => new.emit(out.u8(5)),
            Self::StatusMessage(status) => {
                out.u8(6).u64(status.view).u8(status.is_changing.into());
                out.u64(status.certified).u8(status.missing_batches);
                out.u32(status.has_changes).u64(status.changes_view);
                out.u8(status.replier.0);
            }
            Self::Batch(sequence, batch) => batch.emit(out.u8(7).u64(*sequence)),
            Self::Decided(batch, checkpoint) => {
                batch.emit(out.u8(8));
                checkpoint.emit(out);
            }
            Self::Checkpoint(checkpoint) => checkpoint.emit(out.u8(9)),
            Self::Read(number) => {
                out.u8(10).u64(*number);
            }
            Self::ReadIndex(number, sequence) => {
                out.u8(11).u64(*number).u64(*sequence);
            }
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let reader = &mut WireReader::new(bytes, VERSION)?;
        let message = match reader.u8()? {
            1 => Self::Request(LedgerRequest::parse(reader)?),
            2 => Self::Proposal(
                SignedStatement::parse(reader)?,
                RequestBatch::parse(reader)?,
            ),
            3 => Self::Vote(SignedStatement::parse(reader)?),
            4 => Self::ViewChange(Arc::new(ViewChange::parse(reader)?)),
            5 => Self::NewView(Arc::new(NewView::parse(reader)?)),
            6 => Self::StatusMessage(StatusMessage {
                view: reader.term_or_index()?,
                is_changing: reader.flag()?,
                certified: reader.term_or_index()?,
                missing_batches: reader.u8()?,
                has_changes: reader.u32()?,
                changes_view: reader.term_or_index()?,
                replier: Signer(reader.u8()?),
            }),
            7 => Self::Batch(reader.term_or_index()?, RequestBatch::parse(reader)?),
            8 => {
                let batch = RequestBatch::parse(reader)?;
                Self::Decided(batch, Arc::new(LedgerCheckpoint::parse(reader)?))
            }
            9 => Self::Checkpoint(Arc::new(LedgerCheckpoint::parse(reader)?)),
            10 => Self::Read(reader.u64()?),
            11 => Self::ReadIndex(reader.u64()?, reader.term_or_index()?),
            _ => return Err(DecodeError::Malformed),
        };

        reader.expect_end()?;
        Ok(message)
    }
}

/// Parses `count` items. Fails if `count` exceeds `count_max`.
pub(crate) fn parse_list<T>(
    count: impl Into<u32>,
    count_max: usize,
    parse: impl FnMut() -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    match count.into() as usize {
        count if count <= count_max => core::iter::repeat_with(parse).take(count).collect(),
        _ => Err(DecodeError::Malformed),
    }
}
