//! Messages between members, and their bytes.

use crate::batch::{Batch, Request};
use crate::opening::{NewView, ViewChange};
use crate::state::Checkpoint;
use crate::statement::{Signed, Signer};
use crate::{Sequence, View};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    Request(Request),
    /// The leader's vote, and what it is for.
    Proposal(Signed, Arc<Batch>),
    Vote(Signed),
    ViewChange(Arc<ViewChange>),
    NewView(Arc<NewView>),
    Status(Status),
    /// What a member misses of a number that was chosen.
    Content(Sequence, Arc<Batch>),
    /// The next batch for who was away, with the state behind it.
    Decided(Arc<Batch>, Arc<Checkpoint>),
    /// The same for who was away too long for that.
    Checkpoint(Arc<Checkpoint>),
    /// How far may the ledger go? With the number of the read.
    Read(u64),
    Reach(u64, Sequence),
}

/// How far a member is, so that others can send what it misses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status {
    /// It takes part in this view, or wants it.
    pub view: View,
    pub is_changing: bool,
    pub certified: Sequence,
    /// Numbers behind that of which it has no content, by their bits.
    pub lacks: u8,
    /// Members whose changes to a view it has, by their bits, and that view.
    pub has_changes: u32,
    pub changes_view: View,
    /// Only this member sends it what is long.
    pub asked: Signer,
}

impl Message {
    pub fn bytes(&self) -> Arc<[u8]> {
        let mut bytes = Vec::new();
        self.emit(&mut Writer::new(&mut bytes, VERSION));
        bytes.into()
    }

    fn emit(&self, out: &mut Writer<'_>) {
        match self {
            Self::Request(request) => request.emit(out.u8(1)),
            Self::Proposal(vote, batch) => {
                vote.emit(out.u8(2));
                batch.emit(out);
            }
            Self::Vote(vote) => vote.emit(out.u8(3)),
            Self::ViewChange(change) => change.emit(out.u8(4)),
            Self::NewView(new) => new.emit(out.u8(5)),
            Self::Status(status) => {
                out.u8(6).u64(status.view).u8(status.is_changing.into());
                out.u64(status.certified).u8(status.lacks);
                out.u32(status.has_changes).u64(status.changes_view);
                out.u8(status.asked.0);
            }
            Self::Content(sequence, batch) => batch.emit(out.u8(7).u64(*sequence)),
            Self::Decided(batch, checkpoint) => {
                batch.emit(out.u8(8));
                checkpoint.emit(out);
            }
            Self::Checkpoint(checkpoint) => checkpoint.emit(out.u8(9)),
            Self::Read(number) => {
                out.u8(10).u64(*number);
            }
            Self::Reach(number, sequence) => {
                out.u8(11).u64(*number).u64(*sequence);
            }
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let message = match reader.u8()? {
            1 => Self::Request(Request::parse(&mut reader)?),
            2 => Self::Proposal(Signed::parse(&mut reader)?, Batch::parse(&mut reader)?),
            3 => Self::Vote(Signed::parse(&mut reader)?),
            4 => Self::ViewChange(Arc::new(ViewChange::parse(&mut reader)?)),
            5 => Self::NewView(Arc::new(NewView::parse(&mut reader)?)),
            6 => Self::Status(Status {
                view: reader.number()?,
                is_changing: reader.flag()?,
                certified: reader.number()?,
                lacks: reader.u8()?,
                has_changes: reader.u32()?,
                changes_view: reader.number()?,
                asked: Signer(reader.u8()?),
            }),
            7 => Self::Content(reader.number()?, Batch::parse(&mut reader)?),
            8 => {
                let batch = Batch::parse(&mut reader)?;
                Self::Decided(batch, Arc::new(Checkpoint::parse(&mut reader)?))
            }
            9 => Self::Checkpoint(Arc::new(Checkpoint::parse(&mut reader)?)),
            10 => Self::Read(reader.u64()?),
            11 => Self::Reach(reader.u64()?, reader.number()?),
            _ => return Err(Unreadable::Malformed),
        };
        reader.end()?;
        Ok(message)
    }
}
