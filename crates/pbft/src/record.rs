//! Records of the log on the disk, and their bytes.

use crate::View;
use crate::batch::{Batch, Numbered, Request};
use crate::ledger::Decided;
use crate::opening::{Opening, Prepared};
use crate::state::{Checkpoint, State};
use crate::statement::{Proof, Signer};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};

const VERSION: u8 = 1;

/// Each is on the disk before anybody hears of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// An own entry, which is sent until it is in the ledger.
    Request(Request),
    /// This member takes part in no earlier view any more; with an opening, in this one.
    View(View, Option<Opening>),
    /// It votes for that batch in that view.
    Accepted(View, Numbered),
    Prepared(Prepared),
    Decided(Arc<Decided>),
    /// It was away too long, and goes on from there.
    Checkpoint(Arc<Checkpoint>),
    /// The last state of an era; it is written again before the log gives it up.
    Handover(Arc<Checkpoint>),
    /// The first state of the next one, and this node's place in it.
    Era(Arc<Checkpoint>, Signer),
}

impl Record {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = Writer::new(bytes, VERSION);
        match self {
            Self::Request(request) => request.emit(out.u8(1)),
            Self::View(view, opening) => {
                out.u8(2).u64(*view).u8(opening.is_some().into());
                if let Some(opening) = opening {
                    opening.emit(&mut out);
                }
            }
            Self::Accepted(view, numbered) => {
                out.u8(3).u64(*view).u64(numbered.sequence);
                numbered.batch.emit(&mut out);
            }
            Self::Prepared(prepared) => prepared.emit(out.u8(4)),
            Self::Decided(decided) => {
                decided.before.emit(out.u8(7));
                decided.batch.emit(&mut out);
                decided.checkpoint.proof.emit(&mut out);
            }
            Self::Checkpoint(checkpoint) => checkpoint.emit(out.u8(6)),
            Self::Handover(last) => last.emit(out.u8(8)),
            Self::Era(first, me) => {
                first.emit(out.u8(9));
                out.u8(me.0);
            }
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let record = match reader.u8()? {
            1 => Self::Request(Request::parse(&mut reader)?),
            2 => {
                let (view, is_entered) = (reader.number()?, reader.flag()?);
                let opening = is_entered.then(|| Opening::parse(&mut reader));
                Self::View(view, opening.transpose()?)
            }
            3 => {
                let (view, sequence) = (reader.number()?, reader.number()?);
                let batch = Batch::parse(&mut reader)?;
                Self::Accepted(view, Numbered { sequence, batch })
            }
            4 => Self::Prepared(Prepared::parse(&mut reader)?),
            kind @ (5 | 7) => {
                let (before, batch) = (State::parse(&mut reader)?, Batch::parse(&mut reader)?);
                let mut state = before.clone();
                match kind {
                    // Earlier kernels wrote both states.
                    5 => state = State::parse(&mut reader)?,
                    _ => state.apply(&batch),
                }
                let proof = Proof::parse(&mut reader)?;
                let checkpoint = Arc::new(Checkpoint { state, proof });
                Self::Decided(Arc::new(Decided {
                    before,
                    batch,
                    checkpoint,
                }))
            }
            6 => Self::Checkpoint(Arc::new(Checkpoint::parse(&mut reader)?)),
            8 => Self::Handover(Arc::new(Checkpoint::parse(&mut reader)?)),
            9 => Self::Era(
                Arc::new(Checkpoint::parse(&mut reader)?),
                Signer(reader.u8()?),
            ),
            _ => return Err(Unreadable::Malformed),
        };
        reader.end()?;
        Ok(record)
    }
}
