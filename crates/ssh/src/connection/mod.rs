//! The transport layer (RFC 4253) and user authentication.
//!
//! Limits: one packet of input; about `OUTPUT_BYTES` of output, beyond which nothing is read or accepted.
//! Invariants: only key exchange messages are sent between our KEXINIT and our NEWKEYS; nothing is read while `CryptoJob` is
//! outstanding.
//!
//! Public keys are the only authentication method (RFC 4252, section 7). The user name is ignored.

mod channels;

pub use channels::{CHANNELS_MAX, ChannelStream, Program, PtySize, WINDOW_BYTES};

use crate::SshError;
use crate::cipher::{Cipher, CipherState, LENGTH_BYTES};
use crate::exchange::{self, Hash, KexInput, KexOutput, NegotiatedAlgorithms};
use crate::keys::{Fingerprint, HostKey, SIGNATURE_ALGORITHMS, UserKey};
use crate::wire::{Reader, ReaderExt, Writer, number};
use crate::work::{CryptoJob, CryptoResult, OperationResult};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use channels::Channel;
use core::fmt::Display;
use core::mem;
use rayos_base::digest::sha256;
use sha2::{Digest, Sha256};

pub const VERSION: &str = "SSH-2.0-RayOS";
const VERSION_BYTES_MAX: usize = 255;
/// Maximum packet size. Every implementation must accept this size (RFC 4253, section 6.1).
const PACKET_BYTES_MAX: usize = 35_000;
/// Maximum packet size before login. The longest legitimate packet at that stage is a KEXINIT of 4 KiB.
const PREAUTH_PACKET_BYTES_MAX: usize = 8192;
/// Maximum number of packets before login. A client needs seven, plus one or two per key that it tries.
const PREAUTH_PACKETS_MAX: u32 = 64;
const OUTPUT_BYTES: usize = 32 * 1024;
/// Maximum messages held back during a key exchange.
const HELD_MAX: usize = 256;
/// The number of bytes in one direction after which we request new keys.
///
/// A client that sends twice this amount with the same keys is disconnected. Every packet has at least eight bytes, so
/// the 32-bit sequence number cannot wrap before then.
const REKEY_BYTES: u64 = 1 << 30;

const SERVICE: &str = "ssh-userauth";
const METHOD: &str = "publickey";
/// Maximum number of login attempts. It allows for an SSH agent that offers all of its keys in turn.
const ATTEMPTS_MAX: u8 = 20;

#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// The client has proved that it has this authorised key.
    LoggedIn(Fingerprint),
    /// The client has offered a key that is not authorised, or a wrong signature.
    Refused(Fingerprint),
    /// A key re-exchange has completed.
    Rekeyed,
    /// A channel's program has started. The fields are the channel, the program and the terminal size, if any.
    Started(u32, Program, Option<PtySize>),
    Resized(u32, PtySize),
    /// Data arrived on a channel. Call `on_consumed` after processing it, so that the client may send more.
    Data(u32, Vec<u8>),
    InputEnded(u32),
    Closed(u32),
}

enum KexState {
    Idle,
    /// Holds the KEXINIT that we sent.
    KexInitSent(Vec<u8>),
    Negotiated(NegotiatedAlgorithms, Sha256),
    Computing(NegotiatedAlgorithms),
    /// Holds the inbound cipher to use after the client's NEWKEYS.
    Switching(Cipher),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AuthState {
    NotStarted,
    /// Authentication is in progress. Holds the number of attempts so far.
    InProgress(u8),
    Done,
}

pub struct Connection {
    host: Arc<HostKey>,
    /// The state of the random generator. Each use changes it irreversibly, so that it cannot reveal past keys.
    random: Hash,
    /// The client's version string; empty until received.
    version: Vec<u8>,
    input: Vec<u8>,
    output: Vec<u8>,
    inbound: CipherState,
    outbound: CipherState,
    exchange: KexState,
    /// The hash of the first key exchange.
    session_id: Option<Hash>,
    /// Whether the first key exchange has ended.
    is_encrypted: bool,
    is_strict: bool,
    pub(crate) rekey_bytes: u64,
    held: Vec<Writer>,
    work: Option<CryptoJob>,
    is_waiting: bool,
    preauth_packets: u32,
    login: AuthState,
    channels: Vec<Channel>,
    channels_opened: u32,
}

impl Connection {
    pub fn new(host: Arc<HostKey>, random: [u8; 32]) -> Self {
        let mut connection = Self {
            host,
            random,
            version: Vec::new(),
            input: Vec::new(),
            output: [VERSION, "\r\n"].concat().into_bytes(),
            inbound: CipherState::default(),
            outbound: CipherState::default(),
            exchange: KexState::Idle,
            session_id: None,
            is_encrypted: false,
            is_strict: false,
            rekey_bytes: REKEY_BYTES,
            held: Vec::new(),
            work: None,
            is_waiting: false,
            preauth_packets: 0,
            login: AuthState::NotStarted,
            channels: Vec::new(),
            channels_opened: 0,
        };
        connection.maybe_send_kexinit();
        connection
    }

    /// Handshake progress, from 0 (no version received) to 4 (logged in).
    pub fn handshake_progress(&self) -> u8 {
        let has_shared = self.session_id.is_some() || self.is_waiting;
        let steps = [
            !self.version.is_empty(),
            has_shared,
            self.is_encrypted,
            self.login == AuthState::Done,
        ];
        steps.into_iter().map(u8::from).sum()
    }

    /// The client's software version, such as `OpenSSH_9.2p1`; printable ASCII.
    pub fn client_version(&self) -> &str {
        let version = core::str::from_utf8(&self.version).unwrap_or_default();
        version.splitn(3, '-').nth(2).unwrap_or_default()
    }

    /// Bytes waiting to be sent.
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    pub fn on_sent(&mut self, count: usize) {
        self.output.drain(..count);
    }

    /// Consumes at most one packet. Returns the number of bytes consumed and any event. After an error, call `fail`.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        is_authorized: &dyn Fn(&Fingerprint) -> bool,
    ) -> Result<(usize, Option<Event>), SshError> {
        // Channel data fills only half of this limit, so a client that reads slowly can still send an interrupt.
        if self.is_waiting || self.output.len() > 2 * OUTPUT_BYTES {
            return Ok((0, None));
        }
        if self.version.is_empty() {
            return Ok((self.receive_version(bytes)?, None));
        }

        let mut taken = self.fill(bytes, LENGTH_BYTES);
        let Some(head) = self.input.first_chunk() else {
            return Ok((taken, None));
        };

        let max = match self.login {
            AuthState::Done => PACKET_BYTES_MAX,
            _ => PREAUTH_PACKET_BYTES_MAX,
        };
        let whole = self.inbound.packet_bytes(*head, max)?;
        taken += self.fill(&bytes[taken..], whole);
        if self.input.len() < whole {
            return Ok((taken, None));
        }

        let mut packet = mem::take(&mut self.input);
        let payload = self.inbound.open(&mut packet)?;
        let event = self.on_message(payload, is_authorized)?;

        if self.held.len() > HELD_MAX || self.inbound.used_bytes > 2 * REKEY_BYTES {
            return Err(SshError::StaleKeys);
        }
        self.maybe_rekey();
        Ok((taken, event))
    }

    /// Takes the computation that the connection is waiting for.
    pub fn take_crypto_job(&mut self) -> Option<CryptoJob> {
        self.work.take()
    }

    pub const fn has_crypto_job(&self) -> bool {
        self.work.is_some()
    }

    pub fn on_outcome(&mut self, outcome: CryptoResult) -> Result<Option<Event>, SshError> {
        self.is_waiting = false;
        match (outcome.0, &self.exchange) {
            (OperationResult::Verified(key, is_valid), _) => {
                Ok(Some(self.on_verified(key, is_valid)))
            }
            (OperationResult::Exchanged(Some(output)), KexState::Computing(negotiated)) => {
                self.on_kex_output(*output, *negotiated);
                Ok(None)
            }
            (OperationResult::Exchanged(_), _) => Err(SshError::BadShare),
        }
    }

    /// Sends a keepalive; every client responds, if only to reject the request.
    pub fn send_keepalive(&mut self) {
        self.send(
            Writer::new(number::GLOBAL_REQUEST)
                .string("keepalive@openssh.com")
                .byte(1),
        );
    }

    /// Sends a disconnect message for `error`. Only `output` may be used afterwards.
    pub fn fail(&mut self, error: SshError) {
        if error != SshError::Disconnected {
            self.send_disconnect(error.code(), &error);
        }
    }

    /// Like `fail`, for a disconnect initiated by the server.
    pub fn disconnect(&mut self, reason: &str) {
        const BY_APPLICATION: u32 = 11;
        self.send_disconnect(BY_APPLICATION, &reason);
    }

    fn send_disconnect(&mut self, code: u32, reason: &dyn Display) {
        let message = Writer::new(number::DISCONNECT)
            .u32(code)
            .string(reason.to_string());
        self.send_now(&message.string(""));
    }

    fn fill(&mut self, bytes: &[u8], wanted: usize) -> usize {
        let missing = wanted.saturating_sub(self.input.len());
        self.input.reserve_exact(missing);
        let count = missing.min(bytes.len());
        self.input.extend_from_slice(&bytes[..count]);
        count
    }

    fn receive_version(&mut self, bytes: &[u8]) -> Result<usize, SshError> {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let taken = self.fill(
            &bytes[..end.map_or(bytes.len(), |at| at + 1)],
            VERSION_BYTES_MAX,
        );
        if self.input.last() != Some(&b'\n') {
            let has_space = self.input.len() < VERSION_BYTES_MAX;
            return has_space.then_some(taken).ok_or(SshError::NotSsh);
        }
        let line = mem::take(&mut self.input);
        let line = line
            .strip_suffix(b"\r\n")
            .unwrap_or(&line[..line.len() - 1]);
        if !line.starts_with(b"SSH-2.0-") || !line.iter().all(|byte| (b' '..=b'~').contains(byte)) {
            return Err(SshError::NotSsh);
        }
        self.version = line.to_vec();
        Ok(taken)
    }

    fn on_message(
        &mut self,
        payload: &[u8],
        is_authorized: &dyn Fn(&Fingerprint) -> bool,
    ) -> Result<Option<Event>, SshError> {
        let mut reader = Reader::over(payload);
        let kind = reader.u8()?;

        if self.login != AuthState::Done {
            self.preauth_packets += 1;
            if self.preauth_packets > PREAUTH_PACKETS_MAX {
                return Err(SshError::TooManyAttempts);
            }
        }

        // Keep accepting ordinary messages after sending our KEXINIT, which the client may not have seen yet.
        let is_open =
            self.is_encrypted && matches!(self.exchange, KexState::Idle | KexState::KexInitSent(_));
        match kind {
            number::DISCONNECT => return Err(SshError::Disconnected),
            number::IGNORE | number::UNIMPLEMENTED | number::DEBUG
                if self.is_encrypted || !self.is_strict => {}
            number::KEXINIT => self.on_kexinit(payload, reader)?,
            number::KEX_SHARE => self.on_share(reader)?,
            number::NEWKEYS => return self.on_new_keys(),
            _ if !is_open => return Err(SshError::Unexpected),
            number::SERVICE_REQUEST => self.on_service_request(reader)?,
            number::USERAUTH_REQUEST => {
                return self.on_login_request(payload, reader, is_authorized);
            }
            number::GLOBAL_REQUEST.. if self.login != AuthState::Done => {
                return Err(SshError::Unexpected);
            }
            number::GLOBAL_REQUEST => {
                if reader.string().and_then(|_| reader.flag())? {
                    self.send(Writer::new(number::REQUEST_FAILURE));
                }
            }
            number::REQUEST_SUCCESS | number::REQUEST_FAILURE => {}
            number::CHANNEL_OPEN => self.on_open(reader)?,
            number::CHANNEL_WINDOW_ADJUST..=number::CHANNEL_REQUEST => {
                return self.on_channel(kind, reader);
            }
            _ => self.send(
                Writer::new(number::UNIMPLEMENTED).u32(self.inbound.sequence.wrapping_sub(1)),
            ),
        }
        Ok(None)
    }

    fn next_random(&mut self) -> Hash {
        let [next, drawn] = [0, 1].map(|purpose| sha256(&[&self.random, &[purpose]]));
        self.random = next;
        drawn
    }

    fn maybe_send_kexinit(&mut self) {
        if let KexState::Idle = self.exchange {
            let kexinit = exchange::kexinit(&self.next_random()[..16]);
            self.send_now(&kexinit);
            self.exchange = KexState::KexInitSent(kexinit.0);
        }
    }

    fn maybe_rekey(&mut self) {
        let used_bytes = self.inbound.used_bytes.max(self.outbound.used_bytes);
        if used_bytes >= self.rekey_bytes && self.login == AuthState::Done {
            self.maybe_send_kexinit();
        }
    }

    fn on_kexinit(&mut self, payload: &[u8], reader: Reader<'_>) -> Result<(), SshError> {
        // No rekeying before authentication.
        if self.is_encrypted && self.login != AuthState::Done {
            return Err(SshError::Unexpected);
        }
        self.maybe_send_kexinit();
        let KexState::KexInitSent(own) = &self.exchange else {
            return Err(SshError::Unexpected);
        };
        let negotiated = NegotiatedAlgorithms::parse(reader)?;
        if !self.is_encrypted {
            self.is_strict = negotiated.is_strict;
            if self.is_strict && self.inbound.sequence != 1 {
                return Err(SshError::Unexpected);
            }
        }
        let transcript = Writer::default()
            .string(&self.version)
            .string(VERSION)
            .string(payload)
            .string(own);
        self.exchange = KexState::Negotiated(negotiated, Sha256::new_with_prefix(transcript.0));
        Ok(())
    }

    fn on_share(&mut self, mut reader: Reader<'_>) -> Result<(), SshError> {
        let random = [self.next_random(), self.next_random()];
        let KexState::Negotiated(negotiated, transcript) = &mut self.exchange else {
            return Err(SshError::Unexpected);
        };
        if mem::take(&mut negotiated.has_wrong_guess) {
            return Ok(());
        }
        let input = KexInput {
            negotiated: *negotiated,
            transcript: transcript.clone(),
            share: reader.string()?.to_vec(),
            session_id: self.session_id,
            random,
        };
        self.exchange = KexState::Computing(input.negotiated);
        let host = self.host.clone();
        self.wait_for(move || OperationResult::Exchanged(input.compute(&host).map(Box::new)));
        Ok(())
    }

    fn wait_for(&mut self, operation: impl FnOnce() -> OperationResult + Send + 'static) {
        self.work = Some(CryptoJob(Box::new(operation)));
        self.is_waiting = true;
    }

    fn on_kex_output(&mut self, output: KexOutput, negotiated: NegotiatedAlgorithms) {
        let [inbound, outbound] = output.ciphers;
        self.send_now(&output.reply);
        self.send_now(&Writer::new(number::NEWKEYS));
        self.outbound.install_keys(outbound, self.is_strict);
        self.session_id = Some(output.session_id);
        self.exchange = KexState::Switching(inbound);
        // Without this extension, clients would sign with RSA and SHA-1 (RFC 8308).
        if !self.is_encrypted && negotiated.supports_ext_info {
            let message = Writer::new(number::EXT_INFO)
                .u32(1)
                .string("server-sig-algs");
            self.send_now(&message.string(SIGNATURE_ALGORITHMS.join(",")));
        }
        for message in mem::take(&mut self.held) {
            self.send_now(&message);
        }
    }

    fn on_new_keys(&mut self) -> Result<Option<Event>, SshError> {
        let KexState::Switching(cipher) = &mut self.exchange else {
            return Err(SshError::Unexpected);
        };
        self.inbound.install_keys(mem::take(cipher), self.is_strict);
        self.exchange = KexState::Idle;
        Ok(mem::replace(&mut self.is_encrypted, true).then_some(Event::Rekeyed))
    }

    fn send(&mut self, message: Writer) {
        match self.exchange {
            KexState::Idle | KexState::Switching(_) => self.send_now(&message),
            _ => self.held.push(message),
        }
    }

    fn send_now(&mut self, message: &Writer) {
        self.outbound.seal(&message.0, &mut self.output);
    }

    fn on_service_request(&mut self, mut reader: Reader<'_>) -> Result<(), SshError> {
        if reader.text()? != SERVICE || self.login == AuthState::Done {
            return Err(SshError::Unexpected);
        }
        // Some clients repeat the service request before each attempt.
        if self.login == AuthState::NotStarted {
            self.login = AuthState::InProgress(0);
        }
        self.send(Writer::new(number::SERVICE_ACCEPT).string(SERVICE));
        Ok(())
    }

    fn on_login_request(
        &mut self,
        payload: &[u8],
        mut reader: Reader<'_>,
        is_authorized: &dyn Fn(&Fingerprint) -> bool,
    ) -> Result<Option<Event>, SshError> {
        let session = match (&mut self.login, self.session_id) {
            (AuthState::Done, _) => return Ok(None),
            (AuthState::InProgress(ATTEMPTS_MAX), _) => return Err(SshError::TooManyAttempts),
            (AuthState::InProgress(attempts), Some(session)) => {
                *attempts += 1;
                session
            }
            _ => return Err(SshError::Unexpected),
        };

        let _user = reader.string()?;
        let service = reader.text()?;
        let method = reader.text()?;
        if service != "ssh-connection" || method != METHOD {
            self.send_auth_failure();
            return Ok(None);
        }

        let is_signed = reader.flag()?;
        let algorithm = reader.text()?;
        let blob = reader.string()?;
        let fingerprint = Fingerprint::of(blob);
        let is_usable = UserKey::parse(blob)?.is_some_and(|key| key.supports_algorithm(algorithm));
        if !is_usable || !is_authorized(&fingerprint) {
            self.send_auth_failure();
            return Ok(Some(Event::Refused(fingerprint)));
        }

        // A request without a signature only asks whether the key would be accepted (RFC 4252, 7).
        if !is_signed {
            self.send(
                Writer::new(number::USERAUTH_PK_OK)
                    .string(algorithm)
                    .string(blob),
            );
            return Ok(None);
        }

        let signed = &payload[..payload.len() - reader.0.len()];
        let mut signature = Reader::over(reader.string()?);
        if signature.text()? != algorithm {
            return Err(SshError::Malformed);
        }

        let message = Writer::default().string(session).raw(signed).0;
        let blob = blob.to_vec();
        let algorithm = algorithm.to_string();
        let signature = signature.string()?.to_vec();
        self.wait_for(move || {
            let key = UserKey::parse(&blob).ok().flatten();
            let verified = key.and_then(|key| key.verify(&algorithm, &message, &signature));
            OperationResult::Verified(fingerprint, verified.is_some())
        });
        Ok(None)
    }

    fn on_verified(&mut self, key: Fingerprint, is_valid: bool) -> Event {
        if !is_valid {
            self.send_auth_failure();
            return Event::Refused(key);
        }
        self.login = AuthState::Done;
        self.send(Writer::new(number::USERAUTH_SUCCESS));
        Event::LoggedIn(key)
    }

    fn send_auth_failure(&mut self) {
        self.send(Writer::new(number::USERAUTH_FAILURE).string(METHOD).byte(0));
    }
}
