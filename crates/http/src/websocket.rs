//! The server's side of WebSocket (RFC 6455): the handshake and the frames.

use crate::StatusCode;
use alloc::string::String;
use alloc::vec::Vec;
use base64ct::{Base64, Encoding};
use sha1::{Digest, Sha1};

pub const CONTINUATION: u8 = 0;
pub const TEXT: u8 = 1;
pub const BINARY: u8 = 2;
pub const CLOSE: u8 = 8;
pub const PING: u8 = 9;
pub const PONG: u8 = 10;
/// The maximum header size of a client frame whose payload is shorter than 64 KiB.
pub const HEADER_BYTES_MAX: usize = 8;
const FINAL: u8 = 0x80;
const MASKED: u8 = 0x80;

/// Why a connection is closed (7.4.1).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CloseCode {
    Normal = 1000,
    GoingAway = 1001,
    ProtocolError = 1002,
    UnsupportedData = 1003,
    TooBig = 1009,
    InternalError = 1011,
}

/// The headers of a request that concern WebSocket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WebSocketHandshake<'a> {
    pub upgrade: Option<&'a [u8]>,
    pub key: Option<&'a [u8]>,
    pub version: Option<&'a [u8]>,
    pub protocols: Option<&'a [u8]>,
}

impl<'a> WebSocketHandshake<'a> {
    pub fn offered_protocols(&self) -> impl Iterator<Item = &'a [u8]> {
        let list = self.protocols.unwrap_or_default();
        list.split(|byte| *byte == b',').map(<[u8]>::trim_ascii)
    }

    /// Builds the handshake response, selecting `protocol` if the client offered it. Returns `None` if the request is
    /// not a WebSocket handshake.
    pub fn upgrade_response(&self, protocol: &str) -> Option<String> {
        let is_upgrade = self.upgrade?.eq_ignore_ascii_case(b"websocket") && self.version? == b"13";
        let key = self.key.filter(|key| is_upgrade && key.len() == 24)?;
        let digest = Sha1::digest([key, b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat());
        let mut head = String::from(StatusCode::SWITCHING_PROTOCOLS.line());
        head.push_str("Upgrade: websocket\r\nConnection: Upgrade\r\n");
        if self.offered_protocols().any(|it| it == protocol.as_bytes()) {
            head.extend(["Sec-WebSocket-Protocol: ", protocol, "\r\n"]);
        }
        head.extend([
            "Sec-WebSocket-Accept: ",
            &encode_base64(&digest),
            "\r\n\r\n",
        ]);
        Some(head)
    }
}

pub fn encode_base64(bytes: &[u8]) -> String {
    Base64::encode_string(bytes)
}

pub struct WebSocketFrame {
    pub opcode: u8,
    pub is_final: bool,
    pub payload: Vec<u8>,
}

impl WebSocketFrame {
    /// Parses a client frame and returns it with its wire length; `None` while it is incomplete.
    pub fn parse(bytes: &[u8], payload_max: usize) -> Result<Option<(Self, usize)>, CloseCode> {
        let [first, second, rest @ ..] = bytes else {
            return Ok(None);
        };

        let opcode = first & !FINAL;
        let is_final = first & FINAL != 0;
        let length = second & !MASKED;
        let is_valid = match opcode {
            CONTINUATION | TEXT | BINARY => true,
            CLOSE | PING | PONG => is_final && length < 126,
            _ => false,
        };

        let (length, rest) = match (length, rest) {
            _ if !is_valid || second & MASKED == 0 => return Err(CloseCode::ProtocolError),
            (..126, _) => (usize::from(length), rest),
            (126, [high, low, rest @ ..]) => (u16::from_be_bytes([*high, *low]).into(), rest),
            (126, _) => return Ok(None),
            _ => return Err(CloseCode::TooBig),
        };
        if length > payload_max {
            return Err(CloseCode::TooBig);
        }

        Ok(rest.split_at_checked(4 + length).map(|(body, remainder)| {
            let (mask, masked) = body.split_at(4);
            let pairs = masked.iter().zip(mask.iter().cycle());
            let payload = pairs.map(|(byte, mask)| byte ^ mask).collect();
            (
                Self {
                    opcode,
                    is_final,
                    payload,
                },
                bytes.len() - remainder.len(),
            )
        }))
    }
}

/// Appends a frame whose payload is shorter than 64 KiB.
pub fn emit(out: &mut Vec<u8>, opcode: u8, is_final: bool, payload: &[u8]) {
    out.push(if is_final { FINAL | opcode } else { opcode });
    out.push(payload.len().min(126) as u8);
    if payload.len() >= 126 {
        out.extend_from_slice(&(payload.len() as u16).to_be_bytes());
    }
    out.extend_from_slice(payload);
}
