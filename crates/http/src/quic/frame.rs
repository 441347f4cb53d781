//! Frames (RFC 9000, 19), and the errors that end a connection (20).

use super::wire::{ConnectionId, QuicRead, QuicReader, VARINT_MAX};
use core::ops::Range;

pub(crate) const PING: u64 = 0x01;
pub(crate) const ACK: u64 = 0x02;
const ACK_WITH_COUNTS: u64 = 0x03;
pub(crate) const RESET_STREAM: u64 = 0x04;
pub(crate) const STOP_SENDING: u64 = 0x05;
pub(crate) const CRYPTO: u64 = 0x06;
const NEW_TOKEN: u64 = 0x07;
/// The STREAM frame type with the OFF and LEN bits set. Its lowest bit is the FIN flag.
pub(crate) const STREAM: u64 = 0x0e;
const MAX_DATA: u64 = 0x10;
pub(crate) const MAX_STREAM_DATA: u64 = 0x11;
/// The MAX_STREAMS frame type for bidirectional streams. Add 1 for unidirectional streams.
pub(crate) const MAX_STREAMS: u64 = 0x12;
const DATA_BLOCKED: u64 = 0x14;
const STREAM_DATA_BLOCKED: u64 = 0x15;
const NEW_CONNECTION_ID: u64 = 0x18;
pub(crate) const RETIRE_CONNECTION_ID: u64 = 0x19;
pub(crate) const PATH_CHALLENGE: u64 = 0x1a;
pub(crate) const PATH_RESPONSE: u64 = 0x1b;
pub(crate) const CLOSE: u64 = 0x1c;
pub(crate) const APPLICATION_CLOSE: u64 = 0x1d;
pub(crate) const HANDSHAKE_DONE: u64 = 0x1e;

pub(crate) const STREAMS_MAX: u64 = 1 << 60;

/// An error code for the peer, and a human-readable message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuicError(pub u64, pub &'static str);

impl QuicError {
    pub(crate) const UNUSED: Self = Self(0, "connection closed");
    pub(crate) const INTERNAL: u64 = 1;
    pub(crate) const FLOW_CONTROL: Self = Self(3, "QUIC flow control error");
    pub(crate) const STREAM_LIMIT: Self = Self(4, "too many QUIC streams");
    pub(crate) const STREAM_STATE: Self = Self(5, "QUIC frame for the wrong stream");
    pub(crate) const FINAL_SIZE: Self = Self(6, "a QUIC stream changed its size");
    pub(crate) const ENCODING: Self = Self(7, "malformed QUIC frame");
    pub(crate) const PARAMETERS: Self = Self(8, "invalid QUIC transport parameters");
    pub(crate) const ID_LIMIT: Self = Self(9, "too many QUIC connection ids");
    pub(crate) const PROTOCOL: Self = Self(10, "QUIC protocol error");
    /// The error code that is sent in place of an HTTP/3 code before the handshake completes.
    pub(crate) const APPLICATION: u64 = 12;
    pub(crate) const CRYPTO_BUFFER: Self = Self(13, "the TLS handshake is too large");
    pub(crate) const AEAD_LIMIT: Self = Self(15, "the QUIC keys have reached their limit");
    /// Base code, to which the TLS alert number is added.
    pub(crate) const TLS: u64 = 0x100;
}

pub(crate) enum QuicFrame<'a> {
    Padding,

    Ping,
    /// The peer has reached one of our limits.
    Blocked,
    Ack(Ack<'a>),
    ResetStream {
        id: u64,
        size: u64,
    },
    StopSending {
        id: u64,
        code: u64,
    },
    Crypto {
        offset: u64,
        data: &'a [u8],
    },
    NewToken,
    Stream {
        id: u64,
        offset: u64,
        data: &'a [u8],
        is_last: bool,
    },
    MaxData(u64),
    MaxStreamData {
        id: u64,
        limit: u64,
    },
    MaxStreams {
        direction: usize,
        limit: u64,
    },
    NewConnectionId {
        sequence: u64,
        retire_prior_to: u64,
        id: ConnectionId,
        reset_token: [u8; 16],
    },
    RetireConnectionId,
    PathChallenge([u8; 8]),
    PathResponse([u8; 8]),
    Close {
        code: u64,
        is_application: bool,
    },
    HandshakeDone,
}

/// An ACK frame. Iterates over the acknowledged ranges, highest first.
#[derive(Clone)]
pub(crate) struct Ack<'a> {
    pub largest: u64,
    pub delay: u64,
    /// The highest packet number of the next range. The lengths and gaps of the remaining ranges are still encoded in
    /// `rest`.
    top: Option<u64>,
    rest: QuicReader<'a>,
}

impl Iterator for Ack<'_> {
    type Item = Range<u64>;

    fn next(&mut self) -> Option<Range<u64>> {
        let top = self.top?;
        let bottom = top.checked_sub(self.rest.varint().ok()?)?;
        self.top = self
            .rest
            .varint()
            .ok()
            .and_then(|gap| bottom.checked_sub(gap + 2));
        Some(bottom..top + 1)
    }
}

impl<'a> Ack<'a> {
    fn parse(bytes: &mut QuicReader<'a>, has_counts: bool) -> Result<Self, QuicError> {
        let [largest, delay, gaps] = read_varints(bytes)?;
        let all = bytes.0;
        (0..=2 * gaps).try_for_each(|_| bytes.varint().map(drop))?;
        let rest = QuicReader::over(&all[..all.len() - bytes.0.len()]);
        if has_counts {
            read_varints::<3>(bytes)?;
        }
        let ack = Self {
            largest,
            delay,
            top: Some(largest),
            rest,
        };
        require(ack.clone().count() as u64 == gaps + 1).map(|()| ack)
    }
}

impl<'a> QuicFrame<'a> {
    pub(crate) fn parse(bytes: &mut QuicReader<'a>) -> Result<Self, QuicError> {
        Ok(match bytes.varint()? {
            0 => {
                bytes.bytes(bytes.0.iter().take_while(|it| **it == 0).count())?;
                Self::Padding
            }
            PING => Self::Ping,
            kind @ (ACK | ACK_WITH_COUNTS) => Self::Ack(Ack::parse(bytes, kind != ACK)?),
            RESET_STREAM => {
                read_varints(bytes).map(|[id, _, size]| Self::ResetStream { id, size })?
            }
            STOP_SENDING => read_varints(bytes).map(|[id, code]| Self::StopSending { id, code })?,
            CRYPTO => Self::Crypto {
                offset: bytes.varint()?,
                data: bytes.varint_prefixed()?,
            },
            NEW_TOKEN if !bytes.varint_prefixed()?.is_empty() => Self::NewToken,
            kind @ 0x08..=0x0f => {
                let id = bytes.varint()?;
                let offset = if kind & 4 == 0 { 0 } else { bytes.varint()? };
                let data = if kind & 2 == 0 {
                    bytes.rest()
                } else {
                    bytes.varint_prefixed()?
                };
                let is_last = kind & 1 != 0;
                require(offset + data.len() as u64 <= VARINT_MAX)?;
                Self::Stream {
                    id,
                    offset,
                    data,
                    is_last,
                }
            }
            MAX_DATA => Self::MaxData(bytes.varint()?),
            MAX_STREAM_DATA => {
                read_varints(bytes).map(|[id, limit]| Self::MaxStreamData { id, limit })?
            }
            kind @ (MAX_STREAMS | 0x13) => Self::MaxStreams {
                direction: kind as usize & 1,
                limit: read_stream_count(bytes)?,
            },
            DATA_BLOCKED => bytes.varint().map(|_| Self::Blocked)?,
            STREAM_DATA_BLOCKED => read_varints::<2>(bytes).map(|_| Self::Blocked)?,
            0x16 | 0x17 => read_stream_count(bytes).map(|_| Self::Blocked)?,
            NEW_CONNECTION_ID => {
                let [sequence, retire_prior_to] = read_varints(bytes)?;
                let id = ConnectionId::new(bytes.u8_prefixed()?).ok_or(QuicError::ENCODING)?;
                require(retire_prior_to <= sequence && !id.is_empty())?;
                Self::NewConnectionId {
                    sequence,
                    retire_prior_to,
                    id,
                    reset_token: bytes.array()?,
                }
            }
            RETIRE_CONNECTION_ID => bytes.varint().map(|_| Self::RetireConnectionId)?,
            PATH_CHALLENGE => Self::PathChallenge(bytes.array()?),
            PATH_RESPONSE => Self::PathResponse(bytes.array()?),
            kind @ (CLOSE | APPLICATION_CLOSE) => {
                let code = bytes.varint()?;
                let is_application = kind != CLOSE;
                if !is_application {
                    bytes.varint()?;
                }
                bytes.varint_prefixed().map(|_| Self::Close {
                    code,
                    is_application,
                })?
            }
            HANDSHAKE_DONE => Self::HandshakeDone,
            _ => return Err(QuicError::ENCODING),
        })
    }

    pub(crate) const fn elicits_ack(&self) -> bool {
        !matches!(self, Self::Padding | Self::Ack(_) | Self::Close { .. })
    }

    /// Whether this is a probing frame. A packet with only such frames does not migrate the connection (9.1).
    pub(crate) const fn is_probing(&self) -> bool {
        matches!(
            self,
            Self::Padding
                | Self::NewConnectionId { .. }
                | Self::PathChallenge(_)
                | Self::PathResponse(_)
        )
    }

    /// Whether the frame is allowed in Initial and Handshake packets (12.4).
    pub(crate) const fn is_allowed_in_handshake(&self) -> bool {
        matches!(
            self,
            Self::Padding
                | Self::Ping
                | Self::Ack(_)
                | Self::Crypto { .. }
                | Self::Close {
                    is_application: false,
                    ..
                }
        )
    }
}

fn read_varints<const COUNT: usize>(bytes: &mut QuicReader<'_>) -> Result<[u64; COUNT], QuicError> {
    let mut all = [0; COUNT];
    for slot in &mut all {
        *slot = bytes.varint()?;
    }
    Ok(all)
}

fn read_stream_count(bytes: &mut QuicReader<'_>) -> Result<u64, QuicError> {
    let count = bytes.varint()?;
    require(count <= STREAMS_MAX).map(|()| count)
}

fn require(holds: bool) -> Result<(), QuicError> {
    holds.ok_or(QuicError::ENCODING)
}
