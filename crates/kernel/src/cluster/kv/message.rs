//! What nodes tell each other about the data, and labels of entries.

use super::clock::ClockReading;
use super::orders::Order;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::time::Instant;
use rayos_raft::{Index, Member};

const VERSION: u8 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Message<'a> {
    /// An entry that the leader is to add to the log, with its `Label`.
    Write(&'a [u8]),
    /// From which entry on does the data include all that was acknowledged?
    Read {
        number: u64,
    },
    ReadFrom {
        number: u64,
        index: Index,
    },
    Introduction(Introduction),
    Order {
        number: u64,
        order: Order,
    },
    /// Why an order was refused; empty if it was not.
    Outcome {
        number: u64,
        refusal: &'a [u8],
    },
    /// What the leader knows of the members.
    Overview(&'a [u8]),
    /// A bundle of messages about shards.
    Shards(&'a [u8]),
    /// Carries the sender's monotonic time, which the reply echoes.
    ClockRequest(Instant),
    ClockReply(Instant, ClockReading),
}

/// Who is there, so that an empty disk can be given a place in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Introduction {
    /// Of the disk.
    pub identity: u64,
    /// It knows no cluster yet.
    pub is_empty: bool,
    /// Bytes that it has for the data.
    pub quota: u64,
}

impl<'a> Message<'a> {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = Writer::new(bytes, VERSION);
        match self {
            Self::Write(entry) => out.u8(1).bytes(entry),
            Self::Read { number } => out.u8(2).u64(*number),
            Self::ReadFrom { number, index } => out.u8(3).u64(*number).u64(*index),
            Self::Introduction(it) => {
                let is_empty = u8::from(it.is_empty);
                out.u8(4).u64(it.identity).u8(is_empty).u64(it.quota)
            }
            Self::Order { number, order } => order.emit(out.u8(5).u64(*number)),
            Self::Outcome { number, refusal } => out.u8(6).u64(*number).bytes(refusal),
            Self::Overview(peers) => out.u8(7).bytes(peers),
            Self::Shards(bundle) => out.u8(8).bytes(bundle),
            Self::ClockRequest(sent) => out.u8(9).u64(sent.as_nanos()),
            Self::ClockReply(sent, reading) => reading.emit(out.u8(10).u64(sent.as_nanos())),
        };
    }

    pub fn parse(bytes: &'a [u8]) -> Result<Self, Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let message = match reader.u8()? {
            1 => Self::Write(reader.rest()),
            2 => Self::Read {
                number: reader.u64()?,
            },
            3 => Self::ReadFrom {
                number: reader.u64()?,
                index: reader.number()?,
            },
            4 => Self::Introduction(Introduction {
                identity: reader.u64()?,
                is_empty: reader.flag()?,
                quota: reader.u64()?,
            }),
            5 => Self::Order {
                number: reader.u64()?,
                order: Order::parse(&mut reader)?,
            },
            6 => Self::Outcome {
                number: reader.u64()?,
                refusal: reader.rest(),
            },
            7 => Self::Overview(reader.rest()),
            8 => Self::Shards(reader.rest()),
            9 => Self::ClockRequest(Instant::from_nanos(reader.u64()?)),
            10 => Self::ClockReply(
                Instant::from_nanos(reader.u64()?),
                ClockReading::parse(&mut reader)?,
            ),
            _ => return Err(Unreadable::Malformed),
        };
        reader.end()?;
        Ok(message)
    }
}

/// Whose entry it is. One that is sent twice has the same label, and is executed once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Label {
    /// The node, with a random number of its boot.
    pub origin: Member,
    pub number: u64,
    /// Nothing below will come again.
    pub floor: u64,
}

pub const LABEL_BYTES: usize = 1 + 9 + 8 + 8;

impl Label {
    pub fn emit(&self, bytes: &mut Vec<u8>) {
        let mut out = Writer::new(bytes, VERSION);
        out.put(self.origin).u64(self.number).u64(self.floor);
    }

    /// Returns it with the entry behind it.
    pub fn split(bytes: &[u8]) -> Result<(Self, &[u8]), Unreadable> {
        let mut reader = Reader::new(bytes, VERSION)?;
        let label = Self {
            origin: reader.get()?,
            number: reader.u64()?,
            floor: reader.u64()?,
        };
        Ok((label, reader.rest()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_raft::NodeId;

    #[test]
    fn messages_are_read_as_they_were_written() {
        let introduction = Introduction {
            identity: 7,
            is_empty: true,
            quota: 1 << 20,
        };
        let mut bytes = Vec::new();
        for message in [
            Message::Write(b"entry"),
            Message::Read { number: 1 },
            Message::ReadFrom {
                number: 2,
                index: 3,
            },
            Message::Introduction(introduction),
            Message::Order {
                number: 4,
                order: Order::Transfer(None),
            },
            Message::Order {
                number: 5,
                order: Order::Remove(NodeId(3)),
            },
            Message::Outcome {
                number: 6,
                refusal: b"no",
            },
            Message::Overview(b"all"),
        ] {
            message.emit(&mut bytes);
            assert_eq!(Message::parse(&bytes), Ok(message));
        }
        bytes[0] = VERSION + 1;
        assert_eq!(Message::parse(&bytes), Err(Unreadable::Newer(2)));
        assert_eq!(Message::parse(&[1, 99]), Err(Unreadable::Malformed));
    }

    #[test]
    fn a_label_is_as_long_as_it_says() {
        let label = Label {
            origin: Member {
                node: NodeId(3),
                identity: 9,
            },
            number: 5,
            floor: 4,
        };
        let mut bytes = Vec::new();
        label.emit(&mut bytes);
        assert_eq!(bytes.len(), LABEL_BYTES);
        bytes.push(b'x');
        assert_eq!(Label::split(&bytes), Ok((label, &b"x"[..])));
    }
}
