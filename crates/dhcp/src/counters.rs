//! Counters of invalid server messages, by kind.

named_enum! {
    /// Why a message was dropped, or a part of it ignored.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DhcpError {
        /// Shorter than the fixed part of a message.
        TooShort => "too_short",
        /// Not from a server, not for Ethernet, or without the magic cookie.
        NotDhcp => "not_dhcp",
        /// An option extends past the end of its field.
        OptionTruncated => "option_truncated",
        /// An option has an invalid length.
        OptionLength => "option_length",
        /// An option is longer than `DHCP_OPTION_BYTES_MAX` when its parts are joined.
        OptionTooLong => "option_too_long",
        /// Option 52 has an invalid value or appears in an overloaded field.
        Overload => "overload",
        /// An invalid name or text.
        OptionText => "option_text",
        /// More addresses, routes or domains than can be stored.
        OptionCount => "option_count",
        /// No message type, or one that no server sends.
        MessageType => "message_type",
        /// Addressed to another client.
        OtherClient => "for_others",
        /// Our transaction id, but another client's hardware address.
        HardwareAddress => "hardware_address",
        /// Addressed to us, but not part of the current transaction.
        Transaction => "transaction",
        /// A missing or unexpected server identifier.
        Server => "server",
        /// The chosen server's identifier, but from a different hardware address than its offer.
        Forged => "forged",
        /// Not expected in the current state.
        Unexpected => "unexpected",
        /// Not a valid host address.
        Address => "address",
        /// A non-contiguous or all-zero subnet mask.
        Mask => "mask",
        /// No lease time, or one too short to be used.
        LeaseTime => "lease_time",
        /// T1 and T2 are not in order before the end of the lease.
        Timers => "timers",
        /// An invalid router, name server or time server address.
        ServerAddress => "server_address",
        /// An MTU that IP does not allow.
        Mtu => "mtu",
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
