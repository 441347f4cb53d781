//! Protocol violations by a device.

/// The device is reset after any of these.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolError {
    /// The used index went back, or beyond the available requests.
    #[error("queue {queue}: used index went from {last} to {index} with {in_flight} in flight")]
    UsedIndex {
        queue: u16,
        index: u16,
        last: u16,
        in_flight: u16,
    },
    /// A used element has a descriptor ID outside of the table.
    #[error("queue {queue}: used id {id} is out of range")]
    UsedId { queue: u16, id: u32 },
    /// A used element has a descriptor ID that is not in flight.
    #[error("queue {queue}: used id {id} was not in flight")]
    UsedIdle { queue: u16, id: u32 },
    /// The device claims to have written more than the buffer holds.
    #[error("queue {queue}: used length {bytes} exceeds the buffer of {offered}")]
    UsedLength {
        queue: u16,
        bytes: u32,
        offered: u32,
    },
    /// A field of its configuration or of a response has an invalid value.
    #[error("{name} is {value}")]
    Field { name: &'static str, value: u64 },
    /// An operation of the device timed out.
    #[error("{name} timed out")]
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
