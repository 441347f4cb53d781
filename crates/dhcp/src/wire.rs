//! Parses and writes DHCP messages (RFC 2131 2, RFC 2132).
//!
//! Options are in the options field and, if option 52 says so, in `file` and `sname` (RFC 2132 9.3). The parts of a
//! split option are joined in that order (RFC 3396).

use crate::limits::{DHCP_OPTION_BYTES_MAX, LEASE_NAME_MAX};
use crate::parameters::{self, DhcpParameters};
use crate::replies::{DhcpError, DhcpErrorCounts};
use core::net::Ipv4Addr;
use rayos_base::codec::{BIG_ENDIAN, ByteReader, ReadError};
use rayos_base::fixed::{Full, Text, Vec};

pub const SERVER_PORT: u16 = 67;
pub const CLIENT_PORT: u16 = 68;

/// The size of the fixed header that precedes the options, including the magic cookie.
pub const HEADER_BYTES: usize = 240;
/// The minimum message size that older relays require (RFC 951).
pub(crate) const MESSAGE_BYTES_MIN: usize = 300;
/// The size that every server must accept (RFC 2131 2), without IP and UDP headers. All client messages fit.
pub const CLIENT_MESSAGE_BYTES_MAX: usize = 548;
/// The magic cookie that distinguishes DHCP from BOOTP.
pub const MAGIC_COOKIE: [u8; 4] = [99, 130, 83, 99];

pub(crate) type Reader<'a> = ByteReader<'a, DhcpError, BIG_ENDIAN>;

impl ReadError for DhcpError {
    const TRUNCATED: Self = Self::TooShort;
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DhcpMessageType {
        Discover = 1 => "discover",
        Offer = 2 => "offer",
        Request = 3 => "request",
        Decline = 4 => "decline",
        Ack = 5 => "ack",
        Nak = 6 => "nak",
        Release = 7 => "release",
        Inform = 8 => "inform",
    }
}

impl DhcpMessageType {
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }

    pub const fn is_from_server(self) -> bool {
        matches!(self, Self::Offer | Self::Ack | Self::Nak)
    }
}

/// A DHCP message. Absent options are `None` or empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DhcpMessage {
    pub kind: DhcpMessageType,
    pub transaction: u32,
    /// Seconds since the client began the exchange.
    pub seconds: u16,
    /// Requests a broadcast reply, for a client that cannot receive unicast until it has an IP address.
    pub is_broadcast: bool,
    pub client_address: Ipv4Addr,
    pub your_address: Ipv4Addr,
    pub next_server: Ipv4Addr,
    pub relay: Ipv4Addr,
    pub hardware_address: [u8; 6],
    pub requested_address: Option<Ipv4Addr>,
    pub lease_seconds: Option<u32>,
    pub renew_seconds: Option<u32>,
    pub rebind_seconds: Option<u32>,
    pub server: Option<Ipv4Addr>,
    pub parameter_list: Vec<u8, 16>,
    pub message: Text<LEASE_NAME_MAX>,
    pub message_bytes_max: Option<u16>,
    pub vendor_class: Text<16>,
    pub client_id: Vec<u8, 32>,
    pub is_rapid_commit: bool,
    pub parameters: DhcpParameters,
}

impl DhcpMessage {
    /// An empty message of the given kind.
    pub fn new(kind: DhcpMessageType, transaction: u32, hardware_address: [u8; 6]) -> Self {
        Self {
            kind,
            transaction,
            seconds: 0,
            is_broadcast: false,
            client_address: Ipv4Addr::UNSPECIFIED,
            your_address: Ipv4Addr::UNSPECIFIED,
            next_server: Ipv4Addr::UNSPECIFIED,
            relay: Ipv4Addr::UNSPECIFIED,
            hardware_address,
            requested_address: None,
            lease_seconds: None,
            renew_seconds: None,
            rebind_seconds: None,
            server: None,
            parameter_list: Vec::new(),
            message: Text::new(),
            message_bytes_max: None,
            vendor_class: Text::new(),
            client_id: Vec::new(),
            is_rapid_commit: false,
            parameters: DhcpParameters::default(),
        }
    }

    /// Parses a message; invalid options are counted and skipped.
    pub fn parse(bytes: &[u8], errors: &mut DhcpErrorCounts) -> Result<Self, DhcpError> {
        let mut reader = Reader::over(bytes);
        let [operation, hardware_type, hardware_length, _hops] = reader.array()?;
        let transaction = reader.u32()?;
        let seconds = reader.u16()?;
        let flags = reader.u16()?;
        let addresses = [reader.u32()?, reader.u32()?, reader.u32()?, reader.u32()?];
        let hardware_address = reader.array()?;
        let _padding = reader.bytes(10)?;
        let server_name = reader.bytes(64)?;
        let file = reader.bytes(128)?;
        let cookie = reader.bytes(4)?;

        let is_ethernet = (hardware_type, hardware_length) == (1, 6);
        if !is_ethernet || !matches!(operation, 1 | 2) || cookie != MAGIC_COOKIE {
            return Err(DhcpError::NotDhcp);
        }

        let options = Options::new_checked(reader.rest(), file, server_name, errors)?;
        let kind = options.array::<1>(code::MESSAGE_TYPE, errors);
        let kind = kind.and_then(|[number]| DhcpMessageType::from_number(number));
        let kind = kind.filter(|kind| kind.is_from_server() == (operation == 2));
        let kind = kind.ok_or(DhcpError::MessageType)?;

        let mut message = Self::new(kind, transaction, hardware_address);
        message.seconds = seconds;
        message.is_broadcast = flags & 0x8000 != 0;
        [
            message.client_address,
            message.your_address,
            message.next_server,
            message.relay,
        ] = addresses.map(Ipv4Addr::from);
        message.read_options(&options, errors);
        Ok(message)
    }

    fn read_options(&mut self, options: &Options<'_>, errors: &mut DhcpErrorCounts) {
        let mut address = |code| options.array::<4>(code, errors).map(Ipv4Addr::from);
        self.requested_address = address(code::REQUESTED_ADDRESS);
        self.server = address(code::SERVER);
        let mut seconds = |code| options.array(code, errors).map(u32::from_be_bytes);
        self.lease_seconds = seconds(code::LEASE_TIME);
        self.renew_seconds = seconds(code::RENEW_TIME);
        self.rebind_seconds = seconds(code::REBIND_TIME);
        let bytes_max = options.array(code::MESSAGE_BYTES_MAX, errors);
        self.message_bytes_max = bytes_max.map(u16::from_be_bytes);
        self.is_rapid_commit = options.array::<0>(code::RAPID_COMMIT, errors).is_some();
        let mut value = |code| options.value(code, errors).unwrap_or_default();
        self.message = parameters::printable(&value(code::MESSAGE));
        self.vendor_class = parameters::printable(&value(code::VENDOR_CLASS));
        self.parameter_list = bounded(options, code::PARAMETER_LIST, errors);
        self.client_id = bounded(options, code::CLIENT_ID, errors);
        self.parameters = DhcpParameters::parse(options, errors);
    }

    /// Writes the message and returns its length, or `Full` if the buffer is too small.
    ///
    /// A client's message fits `CLIENT_MESSAGE_BYTES_MAX`.
    pub fn emit(&self, bytes: &mut [u8]) -> Result<usize, Full> {
        let (header, options) = bytes.split_at_mut_checked(HEADER_BYTES).ok_or(Full)?;
        self.emit_header(header);
        let mut writer = Writer {
            rest: options,
            written: HEADER_BYTES,
        };
        self.emit_options(&mut writer)?;
        self.parameters.emit(&mut writer)?;
        writer.bytes(&[code::END])?;
        while writer.written < MESSAGE_BYTES_MIN {
            writer.bytes(&[code::PAD])?;
        }
        Ok(writer.written)
    }

    fn emit_header(&self, header: &mut [u8]) {
        let operation = if self.kind.is_from_server() { 2 } else { 1 };
        let flags: u16 = if self.is_broadcast { 0x8000 } else { 0 };
        header.fill(0);
        header[..4].copy_from_slice(&[operation, 1, 6, 0]);
        header[4..8].copy_from_slice(&self.transaction.to_be_bytes());
        header[8..10].copy_from_slice(&self.seconds.to_be_bytes());
        header[10..12].copy_from_slice(&flags.to_be_bytes());
        header[12..16].copy_from_slice(&self.client_address.octets());
        header[16..20].copy_from_slice(&self.your_address.octets());
        header[20..24].copy_from_slice(&self.next_server.octets());
        header[24..28].copy_from_slice(&self.relay.octets());
        header[28..34].copy_from_slice(&self.hardware_address);
        header[236..240].copy_from_slice(&MAGIC_COOKIE);
    }

    fn emit_options(&self, writer: &mut Writer<'_>) -> Result<(), Full> {
        writer.option(code::MESSAGE_TYPE, &[self.kind as u8])?;
        writer.text(code::CLIENT_ID, &self.client_id)?;
        writer.address(code::REQUESTED_ADDRESS, self.requested_address)?;
        writer.seconds(code::LEASE_TIME, self.lease_seconds)?;
        writer.address(code::SERVER, self.server)?;
        writer.short(code::MESSAGE_BYTES_MAX, self.message_bytes_max)?;
        writer.text(code::VENDOR_CLASS, self.vendor_class.as_bytes())?;
        writer.text(code::PARAMETER_LIST, &self.parameter_list)?;
        writer.text(code::MESSAGE, self.message.as_bytes())?;
        writer.seconds(code::RENEW_TIME, self.renew_seconds)?;
        writer.seconds(code::REBIND_TIME, self.rebind_seconds)?;
        if self.is_rapid_commit {
            writer.option(code::RAPID_COMMIT, &[])?;
        }
        Ok(())
    }
}

/// Reads an option of at most `N` bytes. A longer option is skipped and counted as an error.
fn bounded<const N: usize>(
    options: &Options<'_>,
    code: u8,
    errors: &mut DhcpErrorCounts,
) -> Vec<u8, N> {
    let mut bytes = Vec::new();
    if let Some(value) = options.value(code, errors)
        && bytes.extend_from_slice(&value).is_err()
    {
        errors.increment(DhcpError::OptionLength);
    }
    bytes
}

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
                _ => errors.increment(DhcpError::Overload),
            }
        }
        for field in &fields[1..] {
            check(field)?;
            // A nested overload option has no effect: each field is read only once.
            if values(field, code::OVERLOAD).next().is_some() {
                errors.increment(DhcpError::Overload);
            }
        }
        Ok(Self { fields })
    }

    /// Returns the option's value, or `None` if the option is absent or too long.
    pub(crate) fn value(&self, code: u8, errors: &mut DhcpErrorCounts) -> Option<Value> {
        let mut joined: Option<Value> = None;
        for field in self.fields {
            for part in values(field, code) {
                let joined = joined.get_or_insert_with(Value::new);
                if joined.extend_from_slice(part).is_err() {
                    errors.increment(DhcpError::OptionTooLong);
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
            errors.increment(DhcpError::OptionLength);
        }
        array.ok()
    }
}

fn check(field: &[u8]) -> Result<(), DhcpError> {
    let mut reader = Reader::over(field);
    while next_option(&mut reader)?.is_some() {}
    Ok(())
}

/// Returns each value of option `code` in `field`, whose lengths must already be validated.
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

impl DhcpParameters {
    fn emit(&self, writer: &mut Writer<'_>) -> Result<(), Full> {
        writer.address(code::SUBNET_MASK, self.subnet_mask)?;
        // Classless routes are written before the router option, which they override (RFC 3442).
        self.emit_routes(writer)?;
        writer.addresses(code::ROUTERS, &self.routers)?;
        writer.addresses(code::NAME_SERVERS, &self.name_servers)?;
        writer.text(code::HOST_NAME, self.host_name.as_bytes())?;
        writer.text(code::DOMAIN_NAME, self.domain_name.as_bytes())?;
        writer.short(code::INTERFACE_MTU, self.mtu)?;
        writer.address(code::BROADCAST_ADDRESS, self.broadcast_address)?;
        writer.addresses(code::TIME_SERVERS, &self.time_servers)?;
        self.emit_search_domains(writer)
    }

    fn emit_routes(&self, writer: &mut Writer<'_>) -> Result<(), Full> {
        let length = |prefix: u8| usize::from(prefix.div_ceil(8));
        let total = self.routes.iter().map(|route| 5 + length(route.prefix));
        let total = total.sum();
        if total == 0 {
            return Ok(());
        }
        writer.begin(code::ROUTES, total)?;
        for route in &self.routes {
            writer.bytes(&[route.prefix])?;
            writer.bytes(&route.destination.octets()[..length(route.prefix)])?;
            writer.bytes(&route.router.octets())?;
        }
        Ok(())
    }

    fn emit_search_domains(&self, writer: &mut Writer<'_>) -> Result<(), Full> {
        let total = self.search_domains.iter().map(|name| name.len() + 2).sum();
        if total == 0 {
            return Ok(());
        }
        writer.begin(code::DOMAIN_SEARCH, total)?;
        for name in &self.search_domains {
            for label in name.split('.') {
                writer.bytes(&[label.len() as u8])?;
                writer.bytes(label.as_bytes())?;
            }
            writer.bytes(&[0])?;
        }
        Ok(())
    }
}

struct Writer<'a> {
    rest: &'a mut [u8],
    written: usize,
}

impl Writer<'_> {
    fn bytes(&mut self, bytes: &[u8]) -> Result<(), Full> {
        let rest = core::mem::take(&mut self.rest);
        let (target, rest) = rest.split_at_mut_checked(bytes.len()).ok_or(Full)?;
        target.copy_from_slice(bytes);
        self.rest = rest;
        self.written += bytes.len();
        Ok(())
    }

    /// Writes the code and length of an option; fails if the length exceeds 255.
    fn begin(&mut self, code: u8, length: usize) -> Result<(), Full> {
        let length = u8::try_from(length).map_err(|_| Full)?;
        self.bytes(&[code, length])
    }

    fn option(&mut self, code: u8, value: &[u8]) -> Result<(), Full> {
        self.begin(code, value.len())?;
        self.bytes(value)
    }

    /// Writes a text option, unless `value` is empty.
    fn text(&mut self, code: u8, value: &[u8]) -> Result<(), Full> {
        match value {
            [] => Ok(()),
            value => self.option(code, value),
        }
    }

    fn address(&mut self, code: u8, value: Option<Ipv4Addr>) -> Result<(), Full> {
        value.map_or(Ok(()), |value| self.option(code, &value.octets()))
    }

    fn seconds(&mut self, code: u8, value: Option<u32>) -> Result<(), Full> {
        value.map_or(Ok(()), |value| self.option(code, &value.to_be_bytes()))
    }

    fn short(&mut self, code: u8, value: Option<u16>) -> Result<(), Full> {
        value.map_or(Ok(()), |value| self.option(code, &value.to_be_bytes()))
    }

    fn addresses(&mut self, code: u8, values: &[Ipv4Addr]) -> Result<(), Full> {
        if values.is_empty() {
            return Ok(());
        }
        self.begin(code, 4 * values.len())?;
        values
            .iter()
            .try_for_each(|value| self.bytes(&value.octets()))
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
        let file = [15, 1, b'd', 255];
        let name = [0, 15, 1, b'e'];
        let options = checked(&options, &file, &name);
        let value = options.value(15, &mut DhcpErrorCounts::default()).unwrap();
        assert_eq!(&value[..], b"abcde");
    }

    #[test]
    fn file_and_sname_are_read_only_when_overloaded() {
        let name = [15, 1, b'e'];
        let errors = &mut DhcpErrorCounts::default();
        assert!(checked(&[255], &name, &name).value(15, errors).is_none());
        let options = checked(&[52, 1, 2], &[15, 200], &name);
        assert_eq!(&options.value(15, errors).unwrap()[..], b"e");
    }

    #[test]
    fn a_truncated_option_rejects_the_message() {
        for options in [
            &[53][..],
            &[53, 1],
            &[1, 4, 255, 255, 0],
            &[0, 0, 12, 255, 0],
            // This option is intact, but it points to the truncated option in `file`.
            &[52, 1, 1],
        ] {
            let error = Options::new_checked(options, &[15, 9], &[], &mut Default::default()).err();
            assert_eq!(error, Some(DhcpError::OptionTruncated), "{options:?}");
        }
    }

    #[test]
    fn a_nested_overload_is_ignored() {
        let mut errors = DhcpErrorCounts::default();
        let file = [52, 1, 2, 255];
        let name = [15, 1, b'x'];
        let options = Options::new_checked(&[52, 1, 1], &file, &name, &mut errors).unwrap();
        assert!(options.value(15, &mut errors).is_none());
        assert_eq!(errors.count_of(DhcpError::Overload), 1);
        let wrong = Options::new_checked(&[52, 1, 4, 52, 2, 1, 1], &[], &[], &mut errors);
        assert!(wrong.is_ok());
        assert_eq!(errors.count_of(DhcpError::Overload), 3);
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
        assert_eq!(errors.count_of(DhcpError::OptionTooLong), 1);
        let doubled = [51, 4, 0, 0, 0, 1, 51, 4, 0, 0, 0, 2];
        let found = checked(&doubled, &[], &[]).array::<4>(51, &mut errors);
        assert_eq!((found, errors.count_of(DhcpError::OptionLength)), (None, 1));
    }
}
