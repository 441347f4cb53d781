//! A scriptable test client.
//!
//! Tests with real clients are in `tests/qemu/api/interop/ssh.rs` of the source tree.

use crate::cipher::{Algorithm, CipherState};
use crate::exchange::{self, CIPHERS, Hash};
use crate::wire::{Reader, ReaderExt, Writer, number};
use crate::{Connection, Event, Fingerprint, HostKey, SshError};
use std::collections::VecDeque;
use std::sync::Arc;
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

pub const VERSION: &str = "SSH-2.0-test";
pub const STRICT_KEX: &str = "curve25519-sha256,kex-strict-c-v00@openssh.com";
/// Seed of the only authorised key.
pub const USER_SEED: [u8; 32] = [2; 32];

pub struct Client {
    pub server: Connection,
    pub events: Vec<Event>,
    pub outbound: CipherState,
    inbound: CipherState,
    cipher: (&'static str, Algorithm),
    authorized: Fingerprint,
    pub session: Option<Hash>,
    received: VecDeque<u8>,
}

impl Client {
    /// A client that has sent nothing yet.
    pub fn silent(cipher: usize) -> Self {
        let mut server = Connection::new(Arc::new(HostKey::new(&[1; 32])), [3; 32]);
        server.on_sent("SSH-2.0-RayOS\r\n".len());
        Self {
            server,
            events: Vec::new(),
            outbound: CipherState::default(),
            inbound: CipherState::default(),
            cipher: CIPHERS[cipher % 2],
            authorized: HostKey::new(&USER_SEED).fingerprint(),
            session: None,
            received: VecDeque::new(),
        }
    }

    pub fn after_greeting(cipher: usize) -> Self {
        let mut client = Self::silent(cipher);
        client.feed(format!("{VERSION}\r\n").as_bytes()).unwrap();
        client
    }

    pub fn after_key_exchange(cipher: usize) -> Self {
        let mut client = Self::after_greeting(cipher);
        client.exchange_keys().unwrap();
        client
            .send(Writer::new(number::SERVICE_REQUEST).string("ssh-userauth"))
            .unwrap();
        client.expect(number::SERVICE_ACCEPT);
        client
    }

    pub fn logged_in(cipher: usize) -> Self {
        let mut client = Self::after_key_exchange(cipher);
        client
            .send(client.login_request(&USER_SEED, &USER_SEED))
            .unwrap();
        client.expect(number::USERAUTH_SUCCESS);
        client
    }

    /// A client with a shell on channel 0, to which the server may send `window` bytes.
    pub fn with_shell(cipher: usize, window: u32) -> Self {
        let mut client = Self::logged_in(cipher);
        client.send(open("session", window)).unwrap();
        client.expect(number::CHANNEL_OPEN_CONFIRMATION);
        client.send(request("shell")).unwrap();
        client.expect(number::CHANNEL_SUCCESS);
        client.events.clear();
        client
    }

    /// Feeds bytes until the server accepts no more.
    pub fn feed(&mut self, mut bytes: &[u8]) -> Result<(), SshError> {
        while !bytes.is_empty() {
            let (taken, event) = self.server.receive(bytes, &|key| *key == self.authorized)?;
            self.events.extend(event);
            if let Some(work) = self.server.take_crypto_job() {
                self.events.extend(self.server.on_outcome(work.run())?);
            }
            if taken == 0 {
                break;
            }
            bytes = &bytes[taken..];
        }
        Ok(())
    }

    pub fn seal(&mut self, message: &Writer) -> Vec<u8> {
        let mut packet = Vec::new();
        self.outbound.seal(&message.0, &mut packet);
        packet
    }

    pub fn send(&mut self, message: Writer) -> Result<(), SshError> {
        let packet = self.seal(&message);
        self.feed(&packet)
    }

    pub fn receive(&mut self) -> Option<Vec<u8>> {
        self.received.extend(self.server.output());
        self.server.on_sent(self.server.output().len());
        let head = *self.received.make_contiguous().first_chunk()?;
        let bytes = self.inbound.packet_bytes(head, 35_000).unwrap();
        let mut packet: Vec<u8> = self.received.drain(..bytes).collect();
        Some(self.inbound.open(&mut packet).unwrap().into())
    }

    #[track_caller]
    pub fn expect(&mut self, kind: u8) -> Vec<u8> {
        let message = self.receive().expect("the server has sent nothing");
        assert_eq!(message[0], kind);
        message
    }

    pub fn kexinit_message(&self, methods: &str) -> Writer {
        exchange::kexinit_with(&[0; 16], methods, self.cipher.0)
    }

    pub fn exchange_keys(&mut self) -> Result<(), SshError> {
        self.send(self.kexinit_message(STRICT_KEX))?;
        let theirs = self.expect(number::KEXINIT);
        self.send(key_share())?;
        let reply = self.expect(number::KEX_REPLY);
        let mut reply = Reader::over(&reply[1..]);
        let host = reply.string()?;
        let point = reply.string()?;
        let secret = Writer::default()
            .mpint(&x25519([4; 32], point.try_into().unwrap()))
            .0;
        let transcript = Writer::default()
            .string(VERSION)
            .string("SSH-2.0-RayOS")
            .string(self.kexinit_message(STRICT_KEX).0);
        let transcript = transcript
            .string(theirs)
            .string(host)
            .raw(&key_share().0[1..])
            .string(point);
        let digest = rayos_base::digest::sha256(&[&transcript.0, &secret]);
        let session = *self.session.get_or_insert(digest);
        let [outbound, inbound] =
            exchange::derive_ciphers([self.cipher.1; 2], &secret, &digest, &session);
        self.expect(number::NEWKEYS);
        self.inbound.install_keys(inbound, true);
        self.send(Writer::new(number::NEWKEYS))?;
        self.outbound.install_keys(outbound, true);
        Ok(())
    }

    /// Builds a login request. `presented` is the seed of the key that the request names, and `signer` is the seed of
    /// the key that signs the request.
    pub fn login_request(&self, presented: &[u8; 32], signer: &[u8; 32]) -> Writer {
        let message = Writer::new(number::USERAUTH_REQUEST)
            .string("me")
            .string("ssh-connection");
        let message = message.string("publickey").byte(1).string("ssh-ed25519");
        let message = message.string(HostKey::new(presented).blob());
        let signed = Writer::default()
            .string(self.session.unwrap_or_default())
            .raw(&message.0);
        message.string(HostKey::new(signer).sign(&signed.0))
    }
}

pub fn key_share() -> Writer {
    Writer::new(number::KEX_SHARE).string(x25519([4; 32], X25519_BASEPOINT_BYTES))
}

pub fn open(kind: &str, window: u32) -> Writer {
    Writer::new(number::CHANNEL_OPEN)
        .string(kind)
        .u32(7)
        .u32(window)
        .u32(32_768)
}

pub fn request(name: &str) -> Writer {
    Writer::new(number::CHANNEL_REQUEST)
        .u32(0)
        .string(name)
        .byte(1)
}

pub fn data(bytes: usize) -> Writer {
    Writer::new(number::CHANNEL_DATA)
        .u32(0)
        .string(vec![b'x'; bytes])
}
