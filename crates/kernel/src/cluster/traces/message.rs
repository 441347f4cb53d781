//! Tracing messages between nodes.

use super::span::{NodeSpan, emit_context, parse_context};
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::span::{TraceContext, TraceId};
use rayos_raft::LogPosition;

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TraceMessage {
    /// The trace context of write `number`, which follows.
    Write {
        number: u64,
        context: TraceContext,
    },
    /// The trace context of a log entry that is being replicated.
    Entry(TracedEntry),
    Query {
        number: u64,
        trace: TraceId,
    },
    Spans {
        number: u64,
        spans: Vec<NodeSpan>,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TracedEntry {
    pub at: LogPosition,
    pub context: TraceContext,
    /// The waiting client is connected to the receiver.
    pub receiver_has_client: bool,
}

impl TraceMessage {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = WireWriter::new(bytes, VERSION);
        match self {
            Self::Write { number, context } => {
                emit_context(*context, out.u8(1).u64(*number));
            }
            Self::Entry(entry) => {
                out.u8(2).put(entry.at).u8(entry.receiver_has_client.into());
                emit_context(entry.context, &mut out);
            }
            Self::Query { number, trace } => {
                out.u8(3).u64(*number).bytes(&trace.bytes());
            }
            Self::Spans { number, spans } => {
                out.u8(4).u64(*number);
                spans.iter().for_each(|span| span.emit(&mut out));
            }
        }
    }

    pub fn parse(from: u8, bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let message = match reader.u8()? {
            1 => Self::Write {
                number: reader.u64()?,
                context: parse_context(&mut reader)?,
            },
            2 => Self::Entry(TracedEntry {
                at: reader.get()?,
                receiver_has_client: reader.flag()?,
                context: parse_context(&mut reader)?,
            }),
            3 => Self::Query {
                number: reader.u64()?,
                trace: TraceId::new(reader.array()?).ok_or(DecodeError::Malformed)?,
            },
            4 => {
                let number = reader.u64()?;
                let mut spans = Vec::new();
                while !reader.is_empty() {
                    spans.push(NodeSpan::parse(from, &mut reader)?);
                }
                Self::Spans { number, spans }
            }
            _ => return Err(DecodeError::Malformed),
        };
        reader.end()?;
        Ok(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use rayos_base::span::{SpanKind, SpanRecorder};
    use rayos_base::time::Instant;

    fn messages() -> [TraceMessage; 4] {
        let mut spans = SpanRecorder::new(1);
        spans.sampler.set_percent(100);
        let now = Instant::from_nanos(7);
        let open = spans.request(now, "set", None);
        let part = spans.begin(now, "persist", SpanKind::Internal, open.context());
        spans.set_attribute(&part, "index", 9);
        spans.add_event(now, &part, "sent again");
        spans.fail(now, part, format_args!("no"));
        let at = LogPosition { term: 2, index: 3 };
        let context = open.context();
        let ended = spans.ended().1.map(|span| NodeSpan::of(4, span, true));
        let live = spans.live().map(|span| NodeSpan::of(4, span, false));
        [
            TraceMessage::Write { number: 1, context },
            TraceMessage::Entry(TracedEntry {
                at,
                context,
                receiver_has_client: true,
            }),
            TraceMessage::Query {
                number: 2,
                trace: context.trace,
            },
            TraceMessage::Spans {
                number: 2,
                spans: ended.chain(live).collect(),
            },
        ]
    }

    #[test]
    fn messages_round_trip() {
        let mut bytes = Vec::new();
        for message in messages() {
            message.emit(&mut bytes);
            assert_eq!(TraceMessage::parse(4, &bytes), Ok(message));
        }
    }

    #[test]
    fn damaged_messages_cause_no_panic() {
        let mut prng = Prng::new(5);
        let (mut bytes, messages) = (Vec::new(), messages());
        for _ in 0..2000 {
            for message in &messages {
                message.emit(&mut bytes);
                let at = prng.below(bytes.len() as u64) as usize;
                bytes[at] = prng.next_u64() as u8;
                bytes.truncate(1 + prng.below(bytes.len() as u64) as usize);
                let _ = TraceMessage::parse(4, &bytes);
            }
        }
    }
}
