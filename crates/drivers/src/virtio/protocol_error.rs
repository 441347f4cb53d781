//! Protocol violations by a device.

use core::fmt;

/// The device is reset after any of these.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProtocolError {
    /// The used index went back, or beyond the available requests.
    UsedIndex {
        queue: u16,
        index: u16,
        last: u16,
        in_flight: u16,
    },
    /// A used element has a descriptor ID outside of the table.
    UsedId { queue: u16, id: u32 },
    /// A used element has a descriptor ID that is not in flight.
    UsedIdle { queue: u16, id: u32 },
    /// The device claims to have written more than the buffer holds.
    UsedLength {
        queue: u16,
        bytes: u32,
        offered: u32,
    },
    /// A field of its configuration or of a response has an invalid value.
    Field { name: &'static str, value: u64 },
    /// An operation of the device timed out.
    Timeout { name: &'static str },
}

impl ProtocolError {
    /// The name of the invalid field.
    pub const fn field(&self) -> &'static str {
        match self {
            Self::UsedIndex { .. } => "used index",
            Self::UsedId { .. } | Self::UsedIdle { .. } => "used id",
            Self::UsedLength { .. } => "used length",
            Self::Field { name, .. } | Self::Timeout { name } => name,
        }
    }
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UsedIndex {
                queue,
                index,
                last,
                in_flight,
            } => write!(
                f,
                "queue {queue}: used index went from {last} to {index} with {in_flight} in flight"
            ),
            Self::UsedId { queue, id } => {
                write!(f, "queue {queue}: used id {id} is out of range")
            }
            Self::UsedIdle { queue, id } => {
                write!(f, "queue {queue}: used id {id} was not in flight")
            }
            Self::UsedLength {
                queue,
                bytes,
                offered,
            } => write!(
                f,
                "queue {queue}: used length {bytes} exceeds the buffer of {offered}"
            ),
            Self::Field { name, value } => write!(f, "{name} is {value}"),
            Self::Timeout { name } => write!(f, "{name} timed out"),
        }
    }
}
