//! Counters of invalid server messages, by kind.

/// Why a message was dropped, or a part of it ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DhcpError {
    /// Shorter than the fixed part of a message.
    TooShort,
    /// Not from a server, not for Ethernet, or without the magic cookie.
    NotDhcp,
    /// An option extends past the end of its field.
    OptionTruncated,
    /// An option has an invalid length.
    OptionLength,
    /// An option is longer than `DHCP_OPTION_BYTES_MAX` when its parts are joined.
    OptionTooLong,
    /// Option 52 has an invalid value or appears in an overloaded field.
    Overload,
    /// An invalid name or text.
    OptionText,
    /// More addresses, routes or domains than can be stored.
    OptionCount,
    /// No message type, or one that no server sends.
    MessageType,
    /// Addressed to another client.
    OtherClient,
    /// Our transaction id, but another client's hardware address.
    HardwareAddress,
    /// Addressed to us, but not part of the current transaction.
    Transaction,
    /// A missing or unexpected server identifier.
    Server,
    /// The chosen server's identifier, but from a different hardware address than its offer.
    Forged,
    /// Not expected in the current state.
    Unexpected,
    /// Not a valid host address.
    Address,
    /// A non-contiguous or all-zero subnet mask.
    Mask,
    /// No lease time, or one too short to be used.
    LeaseTime,
    /// T1 and T2 are not in order before the end of the lease.
    Timers,
    /// An invalid router, name server or time server address.
    ServerAddress,
    /// An MTU that IP does not allow.
    Mtu,
}

impl DhcpError {
    pub const ALL: [Self; 21] = [
        Self::TooShort,
        Self::NotDhcp,
        Self::OptionTruncated,
        Self::OptionLength,
        Self::OptionTooLong,
        Self::Overload,
        Self::OptionText,
        Self::OptionCount,
        Self::MessageType,
        Self::OtherClient,
        Self::HardwareAddress,
        Self::Transaction,
        Self::Server,
        Self::Forged,
        Self::Unexpected,
        Self::Address,
        Self::Mask,
        Self::LeaseTime,
        Self::Timers,
        Self::ServerAddress,
        Self::Mtu,
    ];

    /// The key under which reports show its count.
    pub const fn name(self) -> &'static str {
        match self {
            Self::TooShort => "too_short",
            Self::NotDhcp => "not_dhcp",
            Self::OptionTruncated => "option_truncated",
            Self::OptionLength => "option_length",
            Self::OptionTooLong => "option_too_long",
            Self::Overload => "overload",
            Self::OptionText => "option_text",
            Self::OptionCount => "option_count",
            Self::MessageType => "message_type",
            Self::OtherClient => "for_others",
            Self::HardwareAddress => "hardware_address",
            Self::Transaction => "transaction",
            Self::Server => "server",
            Self::Forged => "forged",
            Self::Unexpected => "unexpected",
            Self::Address => "address",
            Self::Mask => "mask",
            Self::LeaseTime => "lease_time",
            Self::Timers => "timers",
            Self::ServerAddress => "server_address",
            Self::Mtu => "mtu",
        }
    }
}

/// A counter for each kind of error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DhcpErrorCounts([u64; DhcpError::ALL.len()]);

impl DhcpErrorCounts {
    pub const fn count(&mut self, error: DhcpError) {
        self.0[error as usize] += 1;
    }

    pub const fn of(&self, error: DhcpError) -> u64 {
        self.0[error as usize]
    }

    /// The errors that occurred and their counts, in parsing order.
    pub fn nonzero(&self) -> impl Iterator<Item = (DhcpError, u64)> {
        let counts = DhcpError::ALL.into_iter().zip(self.0);
        counts.filter(|(_, count)| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_has_its_own_counter() {
        let mut errors = DhcpErrorCounts::default();
        for (index, error) in DhcpError::ALL.into_iter().enumerate() {
            assert_eq!(error as usize, index);
            errors.count(error);
            assert_eq!((errors.of(error), errors.nonzero().count()), (1, index + 1));
        }
    }
}
