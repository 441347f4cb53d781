//! The transcript and the secrets of a handshake (RFC 8446, 7.1).

use super::Alert;
use super::keys::{DirectionalKeys, KeyPair, Secret, hkdf_expand_label};
use super::message::{FINISHED, Reader, ReaderExt, message};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rustls::Tls13CipherSuite;
use rustls::crypto::hash::Context;
use rustls::crypto::tls13::{HkdfExpander, OkmBlock};

pub type Suite = &'static Tls13CipherSuite;

/// The key schedule from the ServerHello onwards.
pub struct KeySchedule {
    suite: Suite,
    is_client: bool,
    transcript: Box<dyn Context>,
    /// The handshake's traffic secrets: ours, and the peer's.
    secrets: [OkmBlock; 2],
    master: Box<dyn HkdfExpander>,
}

impl KeySchedule {
    /// Starts the key schedule. `hellos` holds all handshake messages so far.
    pub fn new(suite: Suite, is_client: bool, hellos: &[u8], shared: &[u8]) -> Self {
        let hkdf = suite.hkdf_provider;
        let hash = suite.common.hash_provider;
        let mut transcript = hash.start();
        transcript.update(hellos);
        let salt = |from: &dyn HkdfExpander| derive(from, b"derived", hash.hash(&[]).as_ref());
        let early = hkdf.extract_from_zero_ikm(None);
        let handshake = hkdf.extract_from_secret(Some(salt(&*early).as_ref()), shared);
        let labels = local_and_remote(is_client, [b"c hs traffic", b"s hs traffic"]);
        let transcript_hash = transcript.fork_finish();
        Self {
            suite,
            is_client,
            transcript,
            secrets: labels.map(|label| derive(&*handshake, label, transcript_hash.as_ref())),
            master: hkdf.extract_from_zero_ikm(Some(salt(&*handshake).as_ref())),
        }
    }

    pub fn add_to_transcript(&mut self, message: &[u8]) {
        self.transcript.update(message);
    }

    pub fn handshake_keys(&self) -> KeyPair {
        self.keys(self.secrets.clone())
    }

    /// Derives the application keys. Call this right after adding the server's Finished message.
    pub fn application_keys(&self) -> KeyPair {
        let labels = local_and_remote(self.is_client, [b"c ap traffic", b"s ap traffic"]);
        let transcript_hash = self.transcript.fork_finish();
        self.keys(labels.map(|label| derive(&*self.master, label, transcript_hash.as_ref())))
    }

    fn keys(&self, secrets: [OkmBlock; 2]) -> KeyPair {
        let [local, remote] = secrets.map(|secret| DirectionalKeys::new(self.suite, secret));
        KeyPair { local, remote }
    }

    /// The content signed in the server's CertificateVerify (RFC 8446, 4.4.3).
    pub fn content_to_sign(&self) -> Vec<u8> {
        let transcript_hash = self.transcript.fork_finish();
        let purpose = b"TLS 1.3, server CertificateVerify\0";
        [&[b' '; 64][..], purpose, transcript_hash.as_ref()].concat()
    }

    pub fn finished_message(&self) -> Vec<u8> {
        message(FINISHED, &[&self.verify_data(&self.secrets[0])])
    }

    pub fn check_finished(&mut self, message: &[u8]) -> Result<(), Alert> {
        let verify_data = Reader::body(message, FINISHED)?.0;
        if !Secret::constant_time_eq(verify_data, &self.verify_data(&self.secrets[1])) {
            return Err(Alert::DECRYPT_ERROR);
        }
        self.add_to_transcript(message);
        Ok(())
    }

    fn verify_data(&self, secret: &OkmBlock) -> Vec<u8> {
        let hkdf = self.suite.hkdf_provider;
        let key = derive(&*hkdf.expander_for_okm(secret), b"finished", &[]);
        let transcript_hash = self.transcript.fork_finish();
        hkdf.hmac_sign(&key, transcript_hash.as_ref())
            .as_ref()
            .to_vec()
    }
}

pub const fn local_and_remote<T: Copy>(is_client: bool, [client, server]: [T; 2]) -> [T; 2] {
    if is_client {
        [client, server]
    } else {
        [server, client]
    }
}

/// Derives a secret that is as long as the hash function's output.
pub fn derive(from: &dyn HkdfExpander, label: &[u8], context: &[u8]) -> OkmBlock {
    let mut bytes = [0; OkmBlock::MAX_LEN];
    let bytes = &mut bytes[..from.hash_len()];
    hkdf_expand_label(from, label, context, bytes);
    OkmBlock::new(bytes)
}
