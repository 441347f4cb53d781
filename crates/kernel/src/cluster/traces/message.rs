//! What nodes tell each other about traces.

use super::known::{Known, emit_context, parse_context};
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::span::{Context, TraceId};
use rayos_raft::Position;

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// The write with that number, which comes next, belongs to a trace.
    Write {
        number: u64,
        context: Context,
    },
    /// So does an entry of the agreed log, which is on its way.
    Entry(Entry),
    Question {
        number: u64,
        trace: TraceId,
    },
    Answer {
        number: u64,
        spans: Vec<Known>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    pub at: Position,
    pub context: Context,
    /// The client that waits for it is the receiver's.
    pub is_yours: bool,
}

impl Message {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = Writer::new(bytes, VERSION);
        match self {
            Self::Write { number, context } => {
                emit_context(*context, out.u8(1).u64(*number));
            }
            Self::Entry(entry) => {
                out.u8(2).put(entry.at).u8(entry.is_yours.into());
                emit_context(entry.context, &mut out);
            }
            Self::Question { number, trace } => {
                out.u8(3).u64(*number).bytes(&trace.bytes());
            }
            Self::Answer { number, spans } => {
                out.u8(4).u64(*number);
                spans.iter().for_each(|span| span.emit(&mut out));
            }
        }
    }

    pub fn parse(from: u8, bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let message = match reader.u8()? {
            1 => Self::Write {
                number: reader.u64()?,
                context: parse_context(&mut reader)?,
            },
            2 => Self::Entry(Entry {
                at: reader.get()?,
                is_yours: reader.flag()?,
                context: parse_context(&mut reader)?,
            }),
            3 => Self::Question {
                number: reader.u64()?,
                trace: TraceId::new(reader.array()?).ok_or(Unreadable::Malformed)?,
            },
            4 => {
                let number = reader.u64()?;
                let mut spans = Vec::new();
                while !reader.is_empty() {
                    spans.push(Known::parse(from, &mut reader)?);
                }
                Self::Answer { number, spans }
            }
            _ => return Err(Unreadable::Malformed),
        };
        reader.end()?;
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use rayos_base::span::{Kind, Spans};
    use rayos_base::time::Instant;

    fn messages() -> [Message; 4] {
        let mut spans = Spans::new(1);
        spans.sampler.set_percent(100);
        let now = Instant::from_nanos(7);
        let open = spans.request(now, "set", None);
        let part = spans.begin(now, "persist", Kind::Internal, open.context());
        spans.set(&part, "index", 9);
        spans.note(now, &part, "sent again");
        spans.fail(now, part, format_args!("no"));
        let at = Position { term: 2, index: 3 };
        let context = open.context();
        let ended = spans.ended().1.map(|span| Known::of(4, span, true));
        let live = spans.live().map(|span| Known::of(4, span, false));
        [
            Message::Write { number: 1, context },
            Message::Entry(Entry {
                at,
                context,
                is_yours: true,
            }),
            Message::Question {
                number: 2,
                trace: context.trace,
            },
            Message::Answer {
                number: 2,
                spans: ended.chain(live).collect(),
            },
        ]
    }

    #[test]
    fn messages_are_read_as_they_were_written() {
        let mut bytes = Vec::new();
        for message in messages() {
            message.emit(&mut bytes);
            assert_eq!(Message::parse(4, &bytes), Ok(message));
        }
    }

    #[test]
    fn damaged_messages_are_refused_or_understood_and_nothing_else() {
        let mut prng = Prng::new(5);
        let (mut bytes, messages) = (Vec::new(), messages());
        for _ in 0..2000 {
            for message in &messages {
                message.emit(&mut bytes);
                let at = prng.below(bytes.len() as u64) as usize;
                bytes[at] = prng.next_u64() as u8;
                bytes.truncate(1 + prng.below(bytes.len() as u64) as usize);
                let _ = Message::parse(4, &bytes);
            }
        }
    }
}
