//! Transport parameters (RFC 9000, 18).

use super::frame::STREAMS_MAX;
use super::wire::{ConnectionId, QuicRead, QuicReader, put_varints};
use alloc::vec::Vec;

const ORIGINAL_ID: u64 = 0x00;
const IDLE_MS: u64 = 0x01;
const RESET_TOKEN: u64 = 0x02;
const DATAGRAM_BYTES: u64 = 0x03;
const MAX_DATA: u64 = 0x04;
/// The first of the three `initial_max_stream_data_*` ids.
const WINDOWS: u64 = 0x05;
/// The first of the two `initial_max_streams_*` ids.
const STREAMS: u64 = 0x08;
const DELAY_EXPONENT: u64 = 0x0a;
const ACK_DELAY_MS: u64 = 0x0b;
const NO_MIGRATION: u64 = 0x0c;
const PREFERRED_ADDRESS: u64 = 0x0d;
const ID_LIMIT: u64 = 0x0e;
const SOURCE_ID: u64 = 0x0f;
const RETRY_ID: u64 = 0x10;

/// The transport parameters of one endpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransportParameters {
    pub source_id: Option<ConnectionId>,
    /// Only servers send this parameter and the next two.
    pub original_id: Option<ConnectionId>,
    pub retry_id: Option<ConnectionId>,
    pub reset_token: Option<[u8; 16]>,
    pub idle_ms: u64,
    pub max_data: u64,
    /// The initial windows for three kinds of stream, in order: bidirectional streams that this endpoint opens, those
    /// that its peer opens, and unidirectional streams.
    pub windows: [u64; 3],
    /// The numbers of bidirectional and unidirectional streams that the other endpoint may open.
    pub streams: [u64; 2],
    pub delay_exponent: u64,
    pub ack_delay_ms: u64,
}

impl TransportParameters {
    /// The values that apply to parameters that an endpoint does not send.
    pub(crate) const DEFAULT: Self = Self {
        source_id: None,
        original_id: None,
        retry_id: None,
        reset_token: None,
        idle_ms: 0,
        max_data: 0,
        windows: [0; 3],
        streams: [0; 2],
        delay_exponent: 3,
        ack_delay_ms: 25,
    };

    pub fn parse(bytes: &[u8], is_from_server: bool) -> Option<Self> {
        let mut bytes = QuicReader::over(bytes);
        let mut all = Self::DEFAULT;
        let mut seen = 0_u32;
        while !bytes.is_empty() {
            let kind = bytes.varint().ok()?;
            let value = bytes.varint_prefixed().ok()?;
            if kind > RETRY_ID {
                continue;
            }

            if seen & 1 << kind != 0 {
                return None;
            }
            seen |= 1 << kind;

            let mut rest = QuicReader::over(value);
            let integer = rest.varint().ok().filter(|_| rest.is_empty());
            match kind {
                ORIGINAL_ID | RESET_TOKEN | PREFERRED_ADDRESS | RETRY_ID if !is_from_server => {
                    return None;
                }
                ORIGINAL_ID => all.original_id = Some(ConnectionId::new(value)?),
                SOURCE_ID => all.source_id = Some(ConnectionId::new(value)?),
                RETRY_ID => all.retry_id = Some(ConnectionId::new(value)?),
                RESET_TOKEN => all.reset_token = Some(value.try_into().ok()?),
                IDLE_MS => all.idle_ms = integer?,
                MAX_DATA => all.max_data = integer?,
                WINDOWS..STREAMS => all.windows[(kind - WINDOWS) as usize] = integer?,
                STREAMS..DELAY_EXPONENT => {
                    all.streams[(kind - STREAMS) as usize] =
                        integer.filter(|it| *it <= STREAMS_MAX)?;
                }
                DELAY_EXPONENT => all.delay_exponent = integer.filter(|it| *it <= 20)?,
                ACK_DELAY_MS => all.ack_delay_ms = integer.filter(|it| *it < 1 << 14)?,
                DATAGRAM_BYTES if integer? < 1200 => return None,
                ID_LIMIT if integer? < 2 => return None,
                _ => {}
            }
        }
        Some(all)
    }

    /// Encodes the parameters. The ACK delay parameters keep their defaults.
    pub fn emit(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut add = |kind, value: &[u8]| {
            put_varints(&mut out, &[kind, value.len() as u64]);
            out.extend_from_slice(value);
        };
        for (kind, value) in [
            (SOURCE_ID, self.source_id.as_deref()),
            (ORIGINAL_ID, self.original_id.as_deref()),
            (RETRY_ID, self.retry_id.as_deref()),
            (RESET_TOKEN, self.reset_token.as_ref().map(|it| &it[..])),
            (NO_MIGRATION, Some(&[][..])),
        ] {
            value.into_iter().for_each(|value| add(kind, value));
        }
        let limits = (WINDOWS..).zip(self.windows.into_iter().chain(self.streams));
        for (kind, integer) in limits.chain([(IDLE_MS, self.idle_ms), (MAX_DATA, self.max_data)]) {
            let mut value = Vec::new();
            put_varints(&mut value, &[integer]);
            add(kind, &value);
        }
        out
    }
}
