//! Parses the options of a message, which may be in up to three fields.
//!
//! Options are in the options field and, if option 52 says so, in `file` and `sname` (RFC 2132 9.3). The parts of a
//! split option are joined in that order (RFC 3396).

use crate::counters::{DhcpError, DhcpErrorCounts};
use crate::limits::DHCP_OPTION_BYTES_MAX;
use crate::wire::Reader;
use rayos_base::fixed::Vec;

/// The option codes used here, from RFC 2132 and later RFCs.
pub mod code {
    pub const PAD: u8 = 0;
    pub(crate) const SUBNET_MASK: u8 = 1;
    pub(crate) const ROUTERS: u8 = 3;
    pub(crate) const NAME_SERVERS: u8 = 6;
    pub(crate) const HOST_NAME: u8 = 12;
    pub const DOMAIN_NAME: u8 = 15;
    pub(crate) const INTERFACE_MTU: u8 = 26;
    pub(crate) const BROADCAST_ADDRESS: u8 = 28;
    pub(crate) const TIME_SERVERS: u8 = 42;
    pub(crate) const REQUESTED_ADDRESS: u8 = 50;
    pub(crate) const LEASE_TIME: u8 = 51;
    pub const OVERLOAD: u8 = 52;
    pub const MESSAGE_TYPE: u8 = 53;
    pub(crate) const SERVER: u8 = 54;
    pub(crate) const PARAMETER_LIST: u8 = 55;
    pub(crate) const MESSAGE: u8 = 56;
    pub(crate) const MESSAGE_BYTES_MAX: u8 = 57;
    pub(crate) const RENEW_TIME: u8 = 58;
    pub(crate) const REBIND_TIME: u8 = 59;
    pub(crate) const VENDOR_CLASS: u8 = 60;
    pub(crate) const CLIENT_ID: u8 = 61;
    pub(crate) const RAPID_COMMIT: u8 = 80;
    pub(crate) const DOMAIN_SEARCH: u8 = 119;
    pub(crate) const ROUTES: u8 = 121;
    pub const END: u8 = 255;
}

/// The bytes of one option, its parts joined.
pub(crate) type Value = Vec<u8, DHCP_OPTION_BYTES_MAX>;

/// The option fields of a message, with all lengths validated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options<'a> {
    fields: [&'a [u8]; 3],
}

impl<'a> Options<'a> {
    /// Validates the lengths of all options; a bad one rejects the whole message.
    pub(crate) fn new_checked(
        options: &'a [u8],
        file: &'a [u8],
        server_name: &'a [u8],
        errors: &mut DhcpErrorCounts,
    ) -> Result<Self, DhcpError> {
        let mut fields = [options, &[], &[]];
        check(options)?;
        for value in values(options, code::OVERLOAD) {
            match value {
                [1] => fields = [options, file, &[]],
                [2] => fields = [options, &[], server_name],
                [3] => fields = [options, file, server_name],
                _ => errors.count(DhcpError::Overload),
            }
        }
        for field in &fields[1..] {
            check(field)?;
            // A nested overload option has no effect: each field is read only once.
            if values(field, code::OVERLOAD).next().is_some() {
                errors.count(DhcpError::Overload);
            }
        }
        Ok(Self { fields })
    }

    /// The option's value; `None` when the message has none, or one that is too long.
    pub(crate) fn value(&self, code: u8, errors: &mut DhcpErrorCounts) -> Option<Value> {
        let mut joined: Option<Value> = None;
        for field in self.fields {
            for part in values(field, code) {
                let joined = joined.get_or_insert_with(Value::new);
                if joined.extend_from_slice(part).is_err() {
                    errors.count(DhcpError::OptionTooLong);
                    return None;
                }
            }
        }
        joined
    }

    /// The value of an option of exactly `N` bytes; any other length counts as an error.
    pub(crate) fn array<const N: usize>(
        &self,
        code: u8,
        errors: &mut DhcpErrorCounts,
    ) -> Option<[u8; N]> {
        let value = self.value(code, errors)?;
        let array = value[..].try_into();
        if array.is_err() {
            errors.count(DhcpError::OptionLength);
        }
        array.ok()
    }
}

fn check(field: &[u8]) -> Result<(), DhcpError> {
    let mut reader = Reader::over(field);
    while next_option(&mut reader)?.is_some() {}
    Ok(())
}

/// The values of one option in a field that was checked.
fn values(field: &[u8], code: u8) -> impl Iterator<Item = &[u8]> {
    let mut reader = Reader::over(field);
    core::iter::from_fn(move || next_option(&mut reader).ok()?)
        .filter(move |(found, _)| *found == code)
        .map(|(_, value)| value)
}

/// Reads the next code and value. The end of the field counts as an END option, which some servers omit.
fn next_option<'a>(reader: &mut Reader<'a>) -> Result<Option<(u8, &'a [u8])>, DhcpError> {
    loop {
        match reader.u8().unwrap_or(code::END) {
            code::END => return Ok(None),
            code::PAD => {}
            code => {
                let value = reader.u8().and_then(|length| reader.bytes(length.into()));
                return Ok(Some((code, value.or(Err(DhcpError::OptionTruncated))?)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked<'a>(options: &'a [u8], file: &'a [u8], name: &'a [u8]) -> Options<'a> {
        Options::new_checked(options, file, name, &mut DhcpErrorCounts::default()).unwrap()
    }

    #[test]
    fn parts_of_an_option_are_joined_over_all_fields_in_their_order() {
        let options = [15, 2, b'a', b'b', 0, 52, 1, 3, 15, 1, b'c', 255, 15, 9];
        let (file, name) = ([15, 1, b'd', 255], [0, 15, 1, b'e']);
        let options = checked(&options, &file, &name);
        let value = options.value(15, &mut DhcpErrorCounts::default()).unwrap();
        assert_eq!(&value[..], b"abcde");
    }

    #[test]
    fn file_and_sname_are_read_only_when_overloaded() {
        let name = [15, 1, b'e'];
        assert!(
            checked(&[255], &name, &name)
                .value(15, &mut DhcpErrorCounts::default())
                .is_none()
        );
        let only_name = [52, 1, 2];
        let options = checked(&only_name, &[15, 200], &name);
        assert_eq!(
            &options.value(15, &mut DhcpErrorCounts::default()).unwrap()[..],
            b"e"
        );
    }

    #[test]
    fn a_truncated_option_rejects_the_message() {
        for options in [
            &[53][..],
            &[53, 1],
            &[1, 4, 255, 255, 0],
            &[0, 0, 12, 255, 0],
        ] {
            let checked = Options::new_checked(options, &[], &[], &mut DhcpErrorCounts::default());
            assert_eq!(
                checked.err(),
                Some(DhcpError::OptionTruncated),
                "{options:?}"
            );
        }
        let overloaded =
            Options::new_checked(&[52, 1, 1], &[15, 9], &[], &mut DhcpErrorCounts::default());
        assert_eq!(overloaded.err(), Some(DhcpError::OptionTruncated));
    }

    #[test]
    fn a_nested_overload_is_ignored() {
        let mut errors = DhcpErrorCounts::default();
        let file = [52, 1, 2, 255];
        let name = [15, 1, b'x'];
        let options = Options::new_checked(&[52, 1, 1], &file, &name, &mut errors).unwrap();
        assert!(options.value(15, &mut errors).is_none());
        assert_eq!(errors.of(DhcpError::Overload), 1);
        let wrong = Options::new_checked(&[52, 1, 4, 52, 2, 1, 1], &[], &[], &mut errors);
        assert!(wrong.is_ok());
        assert_eq!(errors.of(DhcpError::Overload), 3);
    }

    #[test]
    fn a_value_of_invalid_length_is_counted_and_ignored() {
        let mut errors = DhcpErrorCounts::default();
        let mut long = std::vec::Vec::new();
        for _ in 0..3 {
            long.extend([15, 255]);
            long.extend([b'x'; 255]);
        }
        assert!(checked(&long, &[], &[]).value(15, &mut errors).is_none());
        assert_eq!(errors.of(DhcpError::OptionTooLong), 1);
        let doubled = [51, 4, 0, 0, 0, 1, 51, 4, 0, 0, 0, 2];
        let found = checked(&doubled, &[], &[]).array::<4>(51, &mut errors);
        assert_eq!((found, errors.of(DhcpError::OptionLength)), (None, 1));
    }
}
