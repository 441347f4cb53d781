//! The record layer of TLS 1.3 after the handshake (RFC 8446, 5 and 4.6).
//!
//! rustls cannot share a key with another core, so it hands the records over, as it would to kTLS. It keeps the key
//! schedule and the session tickets.
//!
//! Limits: `CONTROL_RECORDS_MAX`, `MESSAGE_BYTES_MAX`.
//! Invariant: only `reserve` and `send_record` take sequence numbers for sending, and they take each once.

use crate::provider::suites::{RecordCipher, TAG_BYTES, record_cipher};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rustls::client::ClientConnectionData;
use rustls::crypto::cipher::{InboundOpaqueMessage, make_tls13_aad};
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{
    AlertDescription, ConnectionTrafficSecrets, ContentType, Error, ExtractedSecrets,
    InvalidMessage, ProtocolVersion,
};

const HEADER_BYTES: usize = 5;
const PLAINTEXT_BYTES_MAX: usize = 1 << 14;
/// Consecutive records without application data.
const CONTROL_RECORDS_MAX: usize = 32;
const MESSAGE_BYTES_MAX: usize = 0xffff;

const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
const WARNING: u8 = 1;
const FATAL: u8 = 2;

const UNEXPECTED: Error = Error::InvalidMessage(InvalidMessage::UnexpectedMessage("record"));

#[derive(Default)]
pub struct TlsBuffers {
    /// The bytes received from the peer. The caller must only append, because the buffer may still hold part of a
    /// record or message.
    pub incoming: Vec<u8>,
    /// Decrypted application data.
    pub plain: Vec<u8>,
    /// The start of a post-handshake message that continues in the next record.
    pub fragment: Vec<u8>,
    /// Bytes to send to the peer.
    pub outgoing: Vec<u8>,
    /// Whether the peer has sent `close_notify`.
    pub is_ended: bool,
}

/// Returns the record at the start of `bytes`, if it is complete.
pub fn first_record(bytes: &[u8]) -> Option<&[u8]> {
    let &[.., high, low] = bytes.first_chunk::<HEADER_BYTES>()?;
    bytes.get(..HEADER_BYTES + usize::from(u16::from_be_bytes([high, low])))
}

/// The size of the records that carry this much plaintext.
pub const fn sealed_size(bytes: usize) -> usize {
    bytes + bytes.div_ceil(PLAINTEXT_BYTES_MAX) * (HEADER_BYTES + 1 + TAG_BYTES)
}

/// The key of one direction, and the sequence number of its next record.
#[derive(Clone)]
pub struct TrafficKey {
    cipher: Arc<dyn RecordCipher>,
    sequence: u64,
}

impl TrafficKey {
    fn new((sequence, secrets): (u64, ConnectionTrafficSecrets)) -> Result<Self, Error> {
        let cipher = record_cipher(secrets)?;
        Ok(Self { cipher, sequence })
    }

    /// Appends the records that carry `bytes`.
    pub fn seal(&mut self, kind: ContentType, bytes: &[u8], out: &mut Vec<u8>) {
        out.reserve(sealed_size(bytes.len()));
        for content in bytes.chunks(PLAINTEXT_BYTES_MAX) {
            out.extend_from_slice(&make_tls13_aad(content.len() + 1 + TAG_BYTES));
            let start = out.len();
            out.extend_from_slice(content);
            out.push(kind.into());
            let tag = self.cipher.seal(&mut out[start..], self.sequence);
            out.extend_from_slice(&tag);
            self.sequence += 1;
        }
    }

    /// Appends the content of an authentic record. An error changes neither `out` nor the sequence number.
    fn open(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<ContentType, Error> {
        let (header, body) = record.split_at_checked(HEADER_BYTES).ok_or(UNEXPECTED)?;
        let outer = ContentType::from(header[0]);
        if outer != ContentType::ApplicationData {
            return Err(UNEXPECTED);
        }
        let start = out.len();
        out.extend_from_slice(body);
        let message = InboundOpaqueMessage::new(outer, ProtocolVersion::TLSv1_2, &mut out[start..]);
        let opened = self.cipher.open(message, self.sequence);
        let length = opened.as_ref().map_or(0, |it| it.payload.len());
        let kind = opened.map(|it| it.typ);
        out.truncate(start + length);
        if kind.is_ok() {
            self.sequence += 1;
        }
        kind
    }

    /// Opens records up to the first that has no authentic application data, because that one may change the key.
    pub fn open_data(mut self, records: &[Vec<u8>]) -> OpenedData {
        let mut plain = Vec::with_capacity(records.iter().map(Vec::len).sum());
        let mut count = 0;
        for record in records {
            let start = plain.len();
            let mut next = self.clone();
            let kind = next.open(record, &mut plain);
            if kind != Ok(ContentType::ApplicationData) || plain.len() == start {
                plain.truncate(start);
                break;
            }
            self = next;
            count += 1;
        }
        OpenedData {
            plain,
            count,
            key: self,
        }
    }
}

/// The content of the first `count` records of a batch, and the key for the next one.
pub struct OpenedData {
    plain: Vec<u8>,
    count: usize,
    key: TrafficKey,
}

pub enum TrafficSecrets {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

pub struct RecordLayer {
    secrets: TrafficSecrets,
    tx: TrafficKey,
    /// `None` while a batch has the key, so that no record can overtake the batch.
    pub rx: Option<TrafficKey>,
    /// The number of records that one key may seal (5.5).
    pub confidentiality_limit: u64,
    /// Any number of requests get one answer, before the next application data (4.6.3).
    owes_key_update: bool,
    control_records: usize,
}

impl RecordLayer {
    pub fn new(
        secrets: TrafficSecrets,
        keys: ExtractedSecrets,
        confidentiality_limit: u64,
    ) -> Result<Self, Error> {
        Ok(Self {
            secrets,
            tx: TrafficKey::new(keys.tx)?,
            rx: Some(TrafficKey::new(keys.rx)?),
            confidentiality_limit,
            owes_key_update: false,
            control_records: 0,
        })
    }

    /// Returns a key for sealing exactly `bytes` of application data, whose records must follow those in `out`.
    pub fn reserve(&mut self, bytes: usize, out: &mut Vec<u8>) -> Result<TrafficKey, Error> {
        let records = bytes.div_ceil(PLAINTEXT_BYTES_MAX) as u64;
        let is_exhausted = self.tx.sequence.saturating_add(records) >= self.confidentiality_limit;
        if is_exhausted || self.owes_key_update {
            self.send_record(ContentType::Handshake, &[KEY_UPDATE, 0, 0, 1, 0], out);
            self.tx = TrafficKey::new(match &mut self.secrets {
                TrafficSecrets::Client(client) => client.update_tx_secret()?,
                TrafficSecrets::Server(server) => server.update_tx_secret()?,
            })?;
            self.owes_key_update = false;
        }
        let key = self.tx.clone();
        self.tx.sequence += records;
        Ok(key)
    }

    pub fn send(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
        let mut key = self.reserve(bytes.len(), out)?;
        key.seal(ContentType::ApplicationData, bytes, out);
        Ok(())
    }

    pub fn send_record(&mut self, kind: ContentType, bytes: &[u8], out: &mut Vec<u8>) {
        self.tx.seal(kind, bytes, out);
    }

    pub fn send_alert(&mut self, alert: AlertDescription, out: &mut Vec<u8>) {
        let level = match alert {
            AlertDescription::CloseNotify => WARNING,
            _ => FATAL,
        };
        self.send_record(ContentType::Alert, &[level, alert.into()], out);
    }

    /// Processes all whole records in `buffers.incoming`.
    pub fn receive(&mut self, buffers: &mut TlsBuffers) -> Result<(), Error> {
        let incoming = core::mem::take(&mut buffers.incoming);
        let mut rest = incoming.as_slice();
        while let Some(record) = first_record(rest) {
            self.receive_record(record, buffers)?;
            rest = &rest[record.len()..];
        }
        buffers.incoming = rest.to_vec();
        Ok(())
    }

    /// Delivers what `open_data` made of `records`, and processes those that it left.
    pub fn receive_opened(
        &mut self,
        opened: OpenedData,
        records: &[Vec<u8>],
        buffers: &mut TlsBuffers,
    ) -> Result<(), Error> {
        self.rx = Some(opened.key);
        if opened.count > 0 && !buffers.is_ended {
            if !buffers.fragment.is_empty() {
                return Err(self.fail(UNEXPECTED, buffers));
            }
            self.control_records = 0;
            if buffers.plain.is_empty() {
                buffers.plain = opened.plain;
            } else {
                buffers.plain.extend_from_slice(&opened.plain);
            }
        }
        for record in &records[opened.count..] {
            self.receive_record(record, buffers)?;
        }
        Ok(())
    }

    fn receive_record(&mut self, record: &[u8], buffers: &mut TlsBuffers) -> Result<(), Error> {
        // Whatever follows `close_notify` is ignored (6.1).
        if buffers.is_ended {
            return Ok(());
        }
        self.on_record(record, buffers)
            .map_err(|error| self.fail(error, buffers))
    }

    fn on_record(&mut self, record: &[u8], buffers: &mut TlsBuffers) -> Result<(), Error> {
        let key = self.rx.as_mut().ok_or(UNEXPECTED)?;
        let start = buffers.plain.len();
        let kind = key.open(record, &mut buffers.plain)?;

        let is_inside_message = !buffers.fragment.is_empty();
        let has_data = kind == ContentType::ApplicationData && buffers.plain.len() > start;
        if has_data && !is_inside_message {
            self.control_records = 0;
            return Ok(());
        }

        let content = buffers.plain.split_off(start);
        buffers.plain.shrink_to_fit();
        self.control_records += 1;
        if self.control_records > CONTROL_RECORDS_MAX {
            return Err(UNEXPECTED);
        }

        match (kind, content.as_slice()) {
            (ContentType::Handshake, [_, ..]) => self.on_fragment(&content, &mut buffers.fragment),
            _ if is_inside_message => Err(UNEXPECTED),
            (ContentType::ApplicationData, _) => Ok(()),
            (ContentType::Alert, &[level, alert]) => match AlertDescription::from(alert) {
                AlertDescription::CloseNotify => {
                    buffers.is_ended = true;
                    Ok(())
                }
                AlertDescription::UserCanceled if level == WARNING => Ok(()),
                alert => Err(Error::AlertReceived(alert)),
            },
            _ => Err(UNEXPECTED),
        }
    }

    fn on_fragment(&mut self, content: &[u8], fragment: &mut Vec<u8>) -> Result<(), Error> {
        fragment.extend_from_slice(content);
        let mut rest = fragment.as_slice();
        while let Some((&[kind, high, middle, low], tail)) = rest.split_first_chunk::<4>() {
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            if length > MESSAGE_BYTES_MAX {
                return Err(InvalidMessage::HandshakePayloadTooLarge.into());
            }
            let Some((body, after)) = tail.split_at_checked(length) else {
                break;
            };
            match (kind, &mut self.secrets) {
                (NEW_SESSION_TICKET, TrafficSecrets::Client(client)) => {
                    client.handle_new_session_ticket(body)?;
                }
                // A key may change only at the end of a record (5.1).
                (KEY_UPDATE, _) if after.is_empty() => self.on_key_update(body)?,
                _ => return Err(UNEXPECTED),
            }
            rest = after;
        }
        if rest.len() < fragment.len() {
            *fragment = rest.to_vec();
        }
        Ok(())
    }

    fn on_key_update(&mut self, body: &[u8]) -> Result<(), Error> {
        match body {
            [0] => {}
            [1] => self.owes_key_update = true,
            _ => return Err(InvalidMessage::InvalidKeyUpdate.into()),
        }
        let secret = match &mut self.secrets {
            TrafficSecrets::Client(client) => client.update_rx_secret()?,
            TrafficSecrets::Server(server) => server.update_rx_secret()?,
        };
        self.rx = Some(TrafficKey::new(secret)?);
        Ok(())
    }

    /// Sends the alert for `error`.
    fn fail(&mut self, error: Error, buffers: &mut TlsBuffers) -> Error {
        let alert = match error {
            Error::AlertReceived(_) => return error,
            Error::DecryptError => AlertDescription::BadRecordMac,
            Error::PeerSentOversizedRecord => AlertDescription::RecordOverflow,
            Error::InvalidMessage(InvalidMessage::InvalidKeyUpdate) => {
                AlertDescription::IllegalParameter
            }
            Error::InvalidMessage(_) if error != UNEXPECTED => AlertDescription::DecodeError,
            _ => AlertDescription::UnexpectedMessage,
        };
        self.send_alert(alert, &mut buffers.outgoing);
        error
    }
}
