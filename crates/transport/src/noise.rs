//! Key agreement: the Noise patterns KK and NNpsk0, revision 34.
//!
//! KK proves the static keys of both nodes. NNpsk0 proves only that both know the cluster key or a join token.
//! Ephemeral keys provide forward secrecy: learning any of these later does not reveal recorded traffic.

use crate::cipher::{Key, TAG_BYTES, open, seal};
use hkdf::Hkdf;
use rayos_base::digest::{Digest, sha256};
use rayos_base::fixed::Vec;
use sha2::Sha256;
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

const PSK_PROTOCOL: &[u8] = b"Noise_NNpsk0_25519_ChaChaPoly_SHA256";
/// A name that is no longer than a hash is used without hashing (5.2).
const STATIC_PROTOCOL: Digest = *b"Noise_KK_25519_ChaChaPoly_SHA256";
const PUBLIC_BYTES: usize = 32;
/// Maximum size of a handshake payload. It is large enough for a cluster key.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 32;
pub(crate) const MESSAGE_BYTES_MAX: usize = PUBLIC_BYTES + PAYLOAD_BYTES_MAX + TAG_BYTES;

/// A handshake message, which consists of a public key and an encrypted payload.
pub(crate) type NoiseMessage = Vec<u8, MESSAGE_BYTES_MAX>;
pub(crate) type Payload = Vec<u8, PAYLOAD_BYTES_MAX>;

#[derive(Clone, Copy)]
pub(crate) struct KeyPair {
    pub secret: Key,
    pub public: Key,
}

impl KeyPair {
    pub(crate) fn new(secret: Key) -> Self {
        Self {
            secret,
            public: x25519(secret, X25519_BASEPOINT_BYTES),
        }
    }
}

/// The static keys of this node and of one peer.
#[derive(Clone, Copy)]
pub(crate) struct StaticKeys {
    own: KeyPair,
    remote: Key,
    shared: Key,
}

impl StaticKeys {
    pub(crate) fn new(own: KeyPair, remote: Key) -> Self {
        Self {
            own,
            remote,
            shared: x25519(own.secret, remote),
        }
    }

    /// The key for the pair's datagrams outside of a session.
    pub(crate) fn mac_key(&self) -> Key {
        sha256(&[b"rayos node mac", &self.shared])
    }
}

/// A handshake pattern with the keys that it proves.
#[derive(Clone, Copy)]
pub(crate) enum NoisePattern {
    /// `-> psk, e` and `<- e, ee`.
    Psk(Key),
    /// `-> e, es, ss` and `<- e, ee, se`.
    Static(StaticKeys),
}

/// The result of a handshake.
#[derive(Clone, Debug)]
pub(crate) struct NoiseKeys {
    pub sending: Key,
    pub receiving: Key,
    /// The session ID: public, and the same on both sides.
    pub id: u32,
}

/// The initiator's state while it waits for the response.
pub(crate) struct Initiator {
    state: SymmetricState,
    secret: Key,
}

impl Initiator {
    /// Starts a handshake. `prologue` must be the same on both sides, and `secret` must be random.
    pub(crate) fn new(
        pattern: NoisePattern,
        prologue: &[u8],
        secret: Key,
        payload: &[u8],
    ) -> (Self, NoiseMessage) {
        let mut state = SymmetricState::new(pattern, prologue, true);
        let message = state.write(&secret, None, payload);
        (Self { state, secret }, message)
    }

    /// Completes the handshake. Returns `None` if the response is unrelated or was modified, in which case a valid
    /// response may still arrive.
    pub(crate) fn finish(&self, response: &[u8]) -> Option<(NoiseKeys, Payload)> {
        let mut state = self.state.clone();
        let (_, payload) = state.read(response, Some(&self.secret))?;
        Some((state.split(), payload))
    }
}

/// The responder's session keys and its reply.
pub(crate) struct NoiseResponse {
    pub keys: NoiseKeys,
    pub message: NoiseMessage,
}

/// Responds to a handshake. Returns `None` if the sender has another key or the message was modified.
pub(crate) fn respond(
    pattern: NoisePattern,
    prologue: &[u8],
    secret: &Key,
    payload: &[u8],
    first: &[u8],
) -> Option<NoiseResponse> {
    let mut state = SymmetricState::new(pattern, prologue, false);
    let (public, _) = state.read(first, None)?;
    let message = state.write(secret, Some(&public), payload);
    let mut keys = state.split();
    core::mem::swap(&mut keys.sending, &mut keys.receiving);
    Some(NoiseResponse { keys, message })
}

/// The handshake transcript, as defined by the specification.
#[derive(Clone)]
struct SymmetricState {
    pattern: NoisePattern,
    chaining_key: Key,
    hash: Digest,
    key: Key,
}

impl SymmetricState {
    fn new(pattern: NoisePattern, prologue: &[u8], is_initiator: bool) -> Self {
        let protocol = match pattern {
            NoisePattern::Psk(_) => sha256(&[PSK_PROTOCOL]),
            NoisePattern::Static(_) => STATIC_PROTOCOL,
        };
        let mut state = Self {
            pattern,
            chaining_key: protocol,
            hash: protocol,
            key: Key::default(),
        };
        state.mix_hash(prologue);
        match pattern {
            NoisePattern::Psk(psk) => {
                let hash;
                [state.chaining_key, hash, state.key] = derive(&protocol, &psk);
                state.mix_hash(&hash);
            }
            NoisePattern::Static(StaticKeys { own, remote, .. }) => {
                let keys = if is_initiator {
                    [own.public, remote]
                } else {
                    [remote, own.public]
                };
                keys.iter().for_each(|it| state.mix_hash(it));
            }
        }
        state
    }

    /// Processes the tokens of a message. Only the second message has `ee`. `with_static` computes `es` or `se`, which
    /// both combine the writer's ephemeral key with the reader's static key.
    fn mix_tokens(
        &mut self,
        ephemeral: &Key,
        ee: Option<Key>,
        with_static: impl Fn(&StaticKeys) -> Key,
    ) {
        self.mix_hash(ephemeral);
        let secrets = match (&self.pattern, ee) {
            (NoisePattern::Psk(_), _) => [Some(*ephemeral), ee],
            (NoisePattern::Static(keys), None) => [Some(with_static(keys)), Some(keys.shared)],
            (NoisePattern::Static(keys), Some(_)) => [ee, Some(with_static(keys))],
        };
        secrets.iter().flatten().for_each(|it| self.mix_key(it));
    }

    fn mix_hash(&mut self, bytes: &[u8]) {
        self.hash = sha256(&[&self.hash, bytes]);
    }

    fn mix_key(&mut self, secret: &Key) {
        [self.chaining_key, self.key, _] = derive(&self.chaining_key, secret);
    }

    /// Writes a handshake message. `theirs` is the peer's ephemeral key, once that is known.
    fn write(&mut self, secret: &Key, theirs: Option<&Key>, payload: &[u8]) -> NoiseMessage {
        let public = x25519(*secret, X25519_BASEPOINT_BYTES);
        self.mix_tokens(&public, theirs.map(|it| x25519(*secret, *it)), |keys| {
            x25519(*secret, keys.remote)
        });
        let mut message = NoiseMessage::new();
        let mut appended = message.extend_from_slice(&public);
        appended = appended.and(message.extend_from_slice(payload));
        let tag = seal(&self.key, 0, &self.hash, &mut message[PUBLIC_BYTES..]);
        appended = appended.and(message.extend_from_slice(&tag));
        invariant!(appended.is_ok(), "a payload of {} bytes", payload.len());
        self.mix_hash(&message[PUBLIC_BYTES..]);
        message
    }

    /// Reads a handshake message, and returns the peer's public key and the payload.
    fn read(&mut self, message: &[u8], secret: Option<&Key>) -> Option<(Key, Payload)> {
        let (public, sealed) = message.split_first_chunk::<PUBLIC_BYTES>()?;
        self.mix_tokens(public, secret.map(|it| x25519(*it, *public)), |keys| {
            x25519(keys.own.secret, *public)
        });
        let mut text = NoiseMessage::new();
        text.extend_from_slice(sealed).ok()?;
        let mut payload = Payload::new();
        payload
            .extend_from_slice(open(&self.key, 0, &self.hash, &mut text)?)
            .ok()?;
        self.mix_hash(sealed);
        Some((*public, payload))
    }

    /// Returns the session keys as the initiator uses them.
    fn split(&self) -> NoiseKeys {
        let [sending, receiving, _] = derive(&self.chaining_key, &[]);
        let [a, b, c, d, ..] = self.hash;
        NoiseKeys {
            sending,
            receiving,
            id: u32::from_le_bytes([a, b, c, d]),
        }
    }
}

/// The specification's `HKDF`: RFC 5869 with empty `info`.
fn derive(chaining_key: &Key, secret: &[u8]) -> [Key; 3] {
    let mut derived = [[0; 32]; 3];
    let expanded =
        Hkdf::<Sha256>::new(Some(chaining_key), secret).expand(&[], derived.as_flattened_mut());
    invariant!(expanded.is_ok(), "HKDF cannot produce 96 bytes");
    derived
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::digest::parse_hex;

    fn hex(text: &str) -> std::vec::Vec<u8> {
        let mut bytes = [0; 64];
        parse_hex(text, &mut bytes).unwrap().to_vec()
    }

    fn key(text: &str) -> Key {
        hex(text).try_into().unwrap()
    }

    /// The test vector comes from "cacophony", the Haskell implementation of Noise. Other implementations use it too.
    #[test]
    fn matches_the_published_test_vector() {
        let psk = *b"This is my Austrian perspective!";
        let prologue = b"John Galt";
        let secrets = [
            "893e28b9dc6ca8d611ab664754b8ceb7bac5117349a4439a6b0569da977c464a",
            "bbdb4cdbd309f1a1f2e1456967fe288cadd6f712d65dc7b7793d5e63da6b375b",
        ]
        .map(key);

        let (initiator, first) = Initiator::new(
            NoisePattern::Psk(psk),
            prologue,
            secrets[0],
            b"Ludwig von Mises",
        );
        assert_eq!(
            first[..],
            hex(
                "ca35def5ae56cec33dc2036731ab14896bc4c75dbb07a61f879f8e3afa4c7944\
                 79b962b8aff8485742ac32f905ba45369e2465fb59e138a93d67a0d1266b6a54"
            )
        );

        let response = respond(
            NoisePattern::Psk(psk),
            prologue,
            &secrets[1],
            b"Murray Rothbard",
            &first,
        )
        .unwrap();
        assert_eq!(
            response.message[..],
            hex(
                "95ebc60d2b1fa672c1f46a8aa265ef51bfe38e7ccb39ec5be34069f144808843\
                 d6062704d5a9c422a8e834423f8c1feada7e8d0d910a1a2cd030fb584221e3"
            )
        );

        let (keys, payload) = initiator.finish(&response.message).unwrap();
        assert_eq!(payload[..], *b"Murray Rothbard");
        assert_eq!(keys.id, u32::from_le_bytes([0xf4, 0xd0, 0x3d, 0xc3]));
        assert_eq!(keys.sending, response.keys.receiving);

        let mut text = *b"F. A. Hayek";
        let tag = seal(&keys.sending, 0, &[], &mut text);
        assert_eq!(
            [&text[..], &tag].concat(),
            hex("e632c3763d7669067383433197a3baddf146e9e70ad4b4e9e59e0f")
        );

        let mut text = *b"Carl Menger";
        let tag = seal(&response.keys.sending, 0, &[], &mut text);
        assert_eq!(
            [&text[..], &tag].concat(),
            hex("64c6bee32ea91c8474bb4c21d7a700109ad45af77b29764ba5eb1e")
        );
    }

    /// The messages were computed with Python's `noiseprotocol`.
    #[test]
    fn kk_matches_another_implementation_and_needs_both_keys() {
        let pattern = |own, remote| {
            NoisePattern::Static(StaticKeys::new(
                KeyPair::new([own; 32]),
                KeyPair::new([remote; 32]).public,
            ))
        };
        let (initiator, first) = Initiator::new(pattern(1, 2), b"a", [3; 32], b"");
        assert_eq!(first[32..], hex("10ce1188be2aff618ef7fec80efb5a14"));
        let answer = |own, remote| respond(pattern(own, remote), b"a", &[4; 32], b"", &first);
        let response = answer(2, 1).unwrap();
        assert_eq!(
            response.message[32..],
            hex("725c04342c80f16db53b916e496c6cba")
        );
        assert_eq!(
            initiator.finish(&response.message).unwrap().0.sending,
            response.keys.receiving
        );
        assert!(answer(2, 9).is_none() && answer(9, 1).is_none());
    }

    #[test]
    fn another_key_or_prologue_and_a_changed_or_short_message_are_refused() {
        let (initiator, first) = Initiator::new(NoisePattern::Psk([1; 32]), b"a", [2; 32], b"x");
        let try_respond = |psk: u8, prologue, first: &[u8]| {
            respond(
                NoisePattern::Psk([psk; 32]),
                prologue,
                &[3; 32],
                b"y",
                first,
            )
        };
        let good = try_respond(1, b"a", &first).unwrap();
        assert!(try_respond(9, b"a", &first).is_none() && try_respond(1, b"b", &first).is_none());
        for length in 0..first.len() {
            assert!(try_respond(1, b"a", &first[..length]).is_none());
            assert!(initiator.finish(&good.message[..length]).is_none());
        }
        for index in 0..first.len() {
            let mut changed = good.message.clone();
            changed[index] ^= 1;
            assert!(initiator.finish(&changed).is_none());
        }
        assert!(initiator.finish(&good.message).is_some());
    }
}
