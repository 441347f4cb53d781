//! The TLS 1.3 handshake and keys for QUIC (RFC 9001).
//!
//! rustls supports this handshake only with `std`, so the messages and state machine are implemented here. Key
//! exchange, signatures, key derivation and certificate verification are shared with TLS over TCP. There is no
//! resumption or early data.

mod client;
mod keys;
pub(crate) mod message;
mod schedule;
mod server;
#[cfg(test)]
mod tests;

pub use keys::{DirectionalKeys, HeaderKey, KeyPair, PacketKey, Secret, TAG_BYTES, retry_tag};

use crate::{Config, TlsError};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The only application protocol.
const HTTP3: &[u8] = b"h3";
/// Maximum size of a handshake message. Only certificate chains come close to it.
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// The encryption level of a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum EncryptionLevel {
    Initial,
    Handshake,
    Application,
}

/// Why a handshake failed, with the alert for the peer (RFC 8446, 6).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Alert(pub u8, pub TlsError);

impl Alert {
    const UNEXPECTED_MESSAGE: Self = Self(10, TlsError::Protocol);
    const HANDSHAKE_FAILURE: Self = Self(40, TlsError::Incompatible);
    const ILLEGAL_PARAMETER: Self = Self(47, TlsError::Protocol);
    const DECODE_ERROR: Self = Self(50, TlsError::Protocol);
    const DECRYPT_ERROR: Self = Self(51, TlsError::Protocol);
    const PROTOCOL_VERSION: Self = Self(70, TlsError::OldVersion);
    pub const INTERNAL: Self = Self(80, TlsError::Internal);
    const MISSING_EXTENSION: Self = Self(109, TlsError::Protocol);
    const NO_APPLICATION_PROTOCOL: Self = Self(120, TlsError::Incompatible);
}

/// The output of one handshake step.
#[derive(Default)]
pub struct HandshakeOutput {
    /// Bytes to send at the Initial and Handshake levels.
    pub outgoing: [Vec<u8>; 2],
    pub handshake_keys: Option<KeyPair>,
    /// Keys for application data. A server must not decrypt with them before the handshake is complete.
    pub application_keys: Option<KeyPair>,
    pub peer_parameters: Option<Vec<u8>>,
    pub is_complete: bool,
}

pub struct Handshake {
    side: Side,
    /// Our transport parameters.
    parameters: Vec<u8>,
    /// The encryption level at which the peer's next message is expected.
    level: EncryptionLevel,
    incoming: Vec<u8>,
}

enum Side {
    Server(server::State),
    Client(Box<str>, client::State),
}

impl Handshake {
    /// Creates a client handshake if `server_name` is given, and a server handshake otherwise. The server's certificate
    /// must match `server_name`.
    pub fn new(server_name: Option<Box<str>>, parameters: Vec<u8>) -> Self {
        Self {
            side: match server_name {
                Some(name) => Side::Client(name, client::State::Start),
                None => Side::Server(server::State::Start),
            },
            parameters,
            level: EncryptionLevel::Initial,
            incoming: Vec::new(),
        }
    }

    pub const fn level(&self) -> EncryptionLevel {
        self.level
    }

    /// Processes bytes that the peer sent at the encryption level `level()`. A client makes its first call with an
    /// empty slice.
    ///
    /// The call may take milliseconds. Drop the handshake once it has failed or completed.
    pub fn advance(&mut self, config: &Config, bytes: &[u8]) -> Result<HandshakeOutput, Alert> {
        let mut progress = HandshakeOutput::default();
        if let Side::Client(name, state @ client::State::Start) = &mut self.side {
            *state = client::send_client_hello(config, name, &self.parameters, &mut progress)?;
        }

        self.incoming.extend_from_slice(bytes);
        while let [_, a, b, c, ..] = self.incoming[..] {
            let length = 4 + u32::from_be_bytes([0, a, b, c]) as usize;
            if length > MESSAGE_BYTES_MAX {
                return Err(Alert::ILLEGAL_PARAMETER);
            }
            let Some(message) = self.incoming.get(..length) else {
                break;
            };

            match &mut self.side {
                Side::Server(state) => {
                    *state = core::mem::take(state).on_message(
                        config,
                        &self.parameters,
                        message,
                        &mut progress,
                    )?;
                }
                Side::Client(name, state) => {
                    *state =
                        core::mem::take(state).on_message(config, name, message, &mut progress)?;
                }
            }
            self.incoming.drain(..length);

            let level = if progress.is_complete {
                EncryptionLevel::Application
            } else if progress.handshake_keys.is_some() {
                EncryptionLevel::Handshake
            } else {
                self.level
            };
            // Data after a key change must arrive under the new keys (RFC 9001, 4.1.3).
            if core::mem::replace(&mut self.level, level) != level && !self.incoming.is_empty() {
                return Err(Alert::UNEXPECTED_MESSAGE);
            }
        }
        Ok(progress)
    }
}
