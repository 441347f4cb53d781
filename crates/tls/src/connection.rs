//! A TLS connection, which encrypts and decrypts records.

use crate::TlsError;
use crate::provider::suites;
use crate::record::{RecordLayer, TlsBuffers, TrafficSecrets, first_record};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{AlertDescription, CommonState, HandshakeKind, Tls13CipherSuite};
use sha2::{Digest, Sha256};

/// Space for a record's header and tag, and for a preceding key update.
const OVERHEAD_BYTES: usize = 64;

pub struct Connection {
    stage: ConnectionStage,
    is_resumed: bool,
    client_fingerprint: Option<[u8; 32]>,
}

enum ConnectionStage {
    /// The handshake, and all of TLS 1.2.
    Rustls(Box<RustlsConnection>),
    Records(Box<RecordLayer>),
    Failed,
}

struct RustlsConnection {
    side: Side,
    /// The length of the start of `TlsBuffers::incoming` that rustls may see.
    offered: usize,
}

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
        Self::new(Side::Client(client))
    }
}

impl From<UnbufferedServerConnection> for Connection {
    fn from(server: UnbufferedServerConnection) -> Self {
        Self::new(Side::Server(server))
    }
}

impl Connection {
    fn new(side: Side) -> Self {
        Self {
            stage: ConnectionStage::Rustls(Box::new(RustlsConnection { side, offered: 0 })),
            is_resumed: false,
            client_fingerprint: None,
        }
    }

    /// Returns whether the handshake is in progress. During the handshake, `receive` may take milliseconds.
    pub fn is_handshaking(&self) -> bool {
        matches!(&self.stage, ConnectionStage::Rustls(it) if it.state().is_handshaking())
    }

    pub fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    /// The SHA-256 of the client's certificate, once the client has proved that it has the key.
    pub const fn client_fingerprint(&self) -> Option<[u8; 32]> {
        self.client_fingerprint
    }

    /// Whether `RecordBatches` can seal and open this connection's records.
    pub const fn supports_batches(&self) -> bool {
        matches!(self.stage, ConnectionStage::Records(_))
    }

    /// Processes all whole records. After an error, `outgoing` ends with the alert, and the connection must be dropped.
    pub fn receive(&mut self, buffers: &mut TlsBuffers) -> Result<(), TlsError> {
        // rustls gets one record at a time. If it saw a KeyUpdate, its answer would be lost in the handover.
        while let ConnectionStage::Rustls(inner) = &mut self.stage {
            let unseen = &buffers.incoming[inner.offered..];
            let length = first_record(unseen).map_or(0, <[u8]>::len);
            let is_last = first_record(&unseen[length..]).is_none();
            inner.offered += length;
            inner.run(buffers, Output::Nothing)?;
            self.is_resumed = inner.state().handshake_kind() == Some(HandshakeKind::Resumed);
            if let Some(suite) = inner.established_suite() {
                self.take_over_records(suite)?;
            } else if is_last {
                return Ok(());
            }
        }
        Ok(self.record_layer()?.receive(buffers)?)
    }

    pub fn send(&mut self, bytes: &[u8], buffers: &mut TlsBuffers) -> Result<(), TlsError> {
        if let ConnectionStage::Rustls(inner) = &mut self.stage {
            return inner.run(buffers, Output::Bytes(bytes));
        }
        Ok(self.record_layer()?.send(bytes, &mut buffers.outgoing)?)
    }

    pub fn send_close_notify(&mut self, buffers: &mut TlsBuffers) -> Result<(), TlsError> {
        if let ConnectionStage::Rustls(inner) = &mut self.stage {
            return inner.run(buffers, Output::CloseNotify);
        }
        let layer = self.record_layer()?;
        layer.send_alert(AlertDescription::CloseNotify, &mut buffers.outgoing);
        Ok(())
    }

    /// For tests and fuzzing only: sends an authentic record of any content type.
    #[cfg(not(target_os = "none"))]
    pub fn send_record(
        &mut self,
        kind: u8,
        bytes: &[u8],
        buffers: &mut TlsBuffers,
    ) -> Result<(), TlsError> {
        let layer = self.record_layer()?;
        layer.send_record(kind.into(), bytes, &mut buffers.outgoing);
        Ok(())
    }

    pub(crate) fn record_layer(&mut self) -> Result<&mut RecordLayer, TlsError> {
        match &mut self.stage {
            ConnectionStage::Records(layer) => Ok(layer.as_mut()),
            _ => Err(TlsError::Internal),
        }
    }

    fn take_over_records(&mut self, suite: &Tls13CipherSuite) -> Result<(), TlsError> {
        let stage = core::mem::replace(&mut self.stage, ConnectionStage::Failed);
        let ConnectionStage::Rustls(inner) = stage else {
            return Err(TlsError::Internal);
        };
        let limit = suite.common.confidentiality_limit;
        let layer = match inner.side {
            Side::Client(client) => {
                let (keys, secrets) = client.dangerous_into_kernel_connection()?;
                RecordLayer::new(TrafficSecrets::Client(secrets), keys, limit)?
            }
            Side::Server(server) => {
                let certificate = server.peer_certificates().and_then(|chain| chain.first());
                self.client_fingerprint = certificate.map(|it| Sha256::digest(it).into());
                let (keys, secrets) = server.dangerous_into_kernel_connection()?;
                RecordLayer::new(TrafficSecrets::Server(secrets), keys, limit)?
            }
        };
        self.stage = ConnectionStage::Records(Box::new(layer));
        Ok(())
    }
}

impl RustlsConnection {
    /// The suite of a completed TLS 1.3 handshake, unless a test has supplied a suite of its own.
    fn established_suite(&self) -> Option<&'static Tls13CipherSuite> {
        if self.state().is_handshaking() {
            return None;
        }
        let suite = self.state().negotiated_cipher_suite()?.tls13()?;
        let mut own = suites::ALL.iter().filter_map(|it| it.tls13());
        own.find(|it| core::ptr::eq(*it, suite))
    }

    fn state(&self) -> &CommonState {
        match &self.side {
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
        let offered = &mut incoming[..self.offered];
        let (used, result) = match &mut self.side {
            Side::Client(client) => {
                handle_status(client.process_tls_records(offered), buffers, output)
            }
            Side::Server(server) => {
                handle_status(server.process_tls_records(offered), buffers, output)
            }
        };
        self.offered = self.offered.saturating_sub(used);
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
