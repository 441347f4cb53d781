//! A TLS connection, which encrypts and decrypts records.

use crate::TlsError;
use alloc::vec::Vec;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{CommonState, HandshakeKind};

/// Space for a record's header and tag, and for a preceding key update.
const OVERHEAD_BYTES: usize = 64;

#[derive(Default)]
pub struct TlsBuffers {
    /// The bytes received from the peer. The caller must only append, because the buffer may still hold part of a
    /// record or message.
    pub incoming: Vec<u8>,
    /// Decrypted application data.
    pub plain: Vec<u8>,
    /// Bytes to send to the peer.
    pub outgoing: Vec<u8>,
    /// Whether the peer has sent `close_notify`.
    pub is_ended: bool,
}

pub struct Connection(Side);

enum Side {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

#[derive(Clone, Copy)]
enum Output<'a> {
    Nothing,
    Bytes(&'a [u8]),
    CloseNotify,
}

impl From<UnbufferedClientConnection> for Connection {
    fn from(client: UnbufferedClientConnection) -> Self {
        Self(Side::Client(client))
    }
}

impl From<UnbufferedServerConnection> for Connection {
    fn from(server: UnbufferedServerConnection) -> Self {
        Self(Side::Server(server))
    }
}

impl Connection {
    /// Returns whether the handshake is in progress. During the handshake, `receive` may take milliseconds.
    pub fn is_handshaking(&self) -> bool {
        self.state().is_handshaking()
    }

    pub fn is_resumed(&self) -> bool {
        self.state().handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// Processes all whole records. After an error, `outgoing` ends with the alert, and the connection must be dropped.
    pub fn receive(&mut self, buffers: &mut TlsBuffers) -> Result<(), TlsError> {
        self.run(buffers, Output::Nothing)
    }

    pub fn send(&mut self, bytes: &[u8], buffers: &mut TlsBuffers) -> Result<(), TlsError> {
        self.run(buffers, Output::Bytes(bytes))
    }

    pub fn send_close_notify(&mut self, buffers: &mut TlsBuffers) -> Result<(), TlsError> {
        self.run(buffers, Output::CloseNotify)
    }

    fn state(&self) -> &CommonState {
        match &self.0 {
            Side::Client(client) => client,
            Side::Server(server) => server,
        }
    }

    fn run(&mut self, buffers: &mut TlsBuffers, output: Output<'_>) -> Result<(), TlsError> {
        loop {
            match self.step(buffers, output) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) => {
                    while self.state().wants_write()
                        && self.step(buffers, Output::Nothing) == Ok(true)
                    {}
                    return Err(error);
                }
            }
        }
    }

    /// Advances the connection by one step, and returns whether there is more to do.
    fn step(&mut self, buffers: &mut TlsBuffers, output: Output<'_>) -> Result<bool, TlsError> {
        let mut incoming = core::mem::take(&mut buffers.incoming);
        let (used, result) = match &mut self.0 {
            Side::Client(client) => {
                handle_status(client.process_tls_records(&mut incoming), buffers, output)
            }
            Side::Server(server) => {
                handle_status(server.process_tls_records(&mut incoming), buffers, output)
            }
        };
        // Free the buffer unless it holds unprocessed bytes. This saves memory on idle connections.
        if used < incoming.len() {
            incoming.drain(..used);
            buffers.incoming = incoming;
        }
        result
    }
}

/// Handles one rustls state. Returns the number of incoming bytes consumed, and whether there is more to do.
fn handle_status<Data>(
    status: UnbufferedStatus<'_, '_, Data>,
    buffers: &mut TlsBuffers,
    output: Output<'_>,
) -> (usize, Result<bool, TlsError>) {
    let mut used = status.discard;
    let result = status.state.map_err(TlsError::from).and_then(|state| {
        match state {
            ConnectionState::ReadTraffic(mut traffic) => {
                while let Some(record) = traffic.next_record().transpose()? {
                    used += record.discard;
                    buffers.plain.extend_from_slice(record.payload);
                }
            }
            ConnectionState::EncodeTlsData(data) => encode(data, &mut buffers.outgoing)?,
            ConnectionState::TransmitTlsData(data) => data.done(),
            ConnectionState::PeerClosed => buffers.is_ended = true,
            ConnectionState::WriteTraffic(traffic) => {
                return encrypt(traffic, output, &mut buffers.outgoing).map(|()| false);
            }
            _ if matches!(output, Output::Bytes(_)) => return Err(TlsError::Internal),
            _ => return Ok(false),
        }
        Ok(true)
    });
    (used, result)
}

fn encode<Data>(mut data: EncodeTlsData<'_, Data>, out: &mut Vec<u8>) -> Result<(), TlsError> {
    let start = out.len();
    loop {
        match data.encode(&mut out[start..]) {
            Ok(_) => return Ok(()),
            Err(EncodeError::InsufficientSize(size)) => out.resize(start + size.required_size, 0),
            Err(EncodeError::AlreadyEncoded) => return Err(TlsError::Internal),
        }
    }
}

fn encrypt<Data>(
    mut traffic: WriteTraffic<'_, Data>,
    output: Output<'_>,
    out: &mut Vec<u8>,
) -> Result<(), TlsError> {
    let start = out.len();
    let mut capacity = match output {
        Output::Nothing => return Ok(()),
        Output::Bytes(bytes) => bytes.len() + OVERHEAD_BYTES,
        Output::CloseNotify => OVERHEAD_BYTES,
    };
    loop {
        out.resize(start + capacity, 0);
        let written = match output {
            Output::Bytes(bytes) => traffic.encrypt(bytes, &mut out[start..]),
            _ => traffic.queue_close_notify(&mut out[start..]),
        };
        out.truncate(start + written.as_ref().unwrap_or(&0));
        match written {
            Ok(_) => return Ok(()),
            Err(EncryptError::InsufficientSize(size)) => capacity = size.required_size,
            Err(EncryptError::EncryptExhausted) => return Err(TlsError::Internal),
        }
    }
}
