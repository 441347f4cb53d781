//! A parsed DHCP message (RFC 2131 2, RFC 2132).

use crate::counters::{DhcpError, DhcpErrorCounts};
use crate::limits::LEASE_NAME_MAX;
use crate::options::{Options, code};
use crate::parameters::{self, DhcpParameters};
use core::net::Ipv4Addr;
use rayos_base::codec::{BIG_ENDIAN, ByteReader, ReadError};
use rayos_base::fixed::{Text, Vec};

pub const SERVER_PORT: u16 = 67;
pub const CLIENT_PORT: u16 = 68;

/// The fixed part with the magic cookie; options follow.
pub const HEADER_BYTES: usize = 240;
/// The minimum message size that older relays require (RFC 951).
pub(crate) const MESSAGE_BYTES_MIN: usize = 300;
/// The size that every server must accept (RFC 2131 2), without IP and UDP headers. All client messages fit.
pub const CLIENT_MESSAGE_BYTES_MAX: usize = 548;
/// The magic cookie that distinguishes DHCP from BOOTP.
pub const COOKIE: [u8; 4] = [99, 130, 83, 99];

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
    /// The client cannot be reached by its hardware address before it has an IP address.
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
        let (transaction, seconds, flags) = (reader.u32()?, reader.u16()?, reader.u16()?);
        let addresses = [reader.u32()?, reader.u32()?, reader.u32()?, reader.u32()?];
        let (hardware_address, _padding) = (reader.array()?, reader.bytes(10)?);
        let (server_name, file, cookie) = (reader.bytes(64)?, reader.bytes(128)?, reader.bytes(4)?);
        let is_ethernet = (hardware_type, hardware_length) == (1, 6);
        if !is_ethernet || !matches!(operation, 1 | 2) || cookie != COOKIE {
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
        if let Some(message) = options.value(code::MESSAGE, errors) {
            self.message = parameters::printable(&message);
        }
        if let Some(class) = options.value(code::VENDOR_CLASS, errors) {
            self.vendor_class = parameters::printable(&class);
        }
        self.parameter_list = bounded(options, code::PARAMETER_LIST, errors);
        self.client_id = bounded(options, code::CLIENT_ID, errors);
        self.parameters = DhcpParameters::parse(options, errors);
    }
}

/// The value of an option of at most `N` bytes; a longer one is counted and skipped.
fn bounded<const N: usize>(
    options: &Options<'_>,
    code: u8,
    errors: &mut DhcpErrorCounts,
) -> Vec<u8, N> {
    let mut bytes = Vec::new();
    if let Some(value) = options.value(code, errors)
        && bytes.extend_from_slice(&value).is_err()
    {
        errors.count(DhcpError::OptionLength);
    }
    bytes
}
