//! Algorithm negotiation and key exchange (RFC 4253, sections 7 and 8).

use crate::SshError;
use crate::cipher::{Algorithm, Cipher};
use crate::keys::{ED25519, HostKey};
use crate::wire::{Reader, ReaderExt, Writer, number};
use alloc::vec::Vec;
use ml_kem::{EncapsulationKey, MlKem768};
use rayos_base::digest::sha256;
use sha2::{Digest, Sha256};
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};

pub type Hash = [u8; 32];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KexMethod {
    /// ML-KEM and X25519: recorded traffic is safe from quantum computers.
    Hybrid,
    /// X25519 alone (RFC 8731), for OpenSSH before 9.9 and most other clients.
    Curve,
}

const METHODS: [(&str, KexMethod); 3] = [
    ("mlkem768x25519-sha256", KexMethod::Hybrid),
    ("curve25519-sha256", KexMethod::Curve),
    ("curve25519-sha256@libssh.org", KexMethod::Curve),
];
pub const CIPHERS: [(&str, Algorithm); 2] = [
    ("chacha20-poly1305@openssh.com", Algorithm::ChaCha),
    ("aes256-gcm@openssh.com", Algorithm::Aes),
];
/// The advertised MAC. It is never used, as both ciphers are AEADs, but some clients require a common MAC.
const MAC: &str = "hmac-sha2-256-etm@openssh.com";

/// The server's KEXINIT.
pub fn kexinit(cookie: &[u8]) -> Writer {
    let methods = METHODS.map(|(name, _)| name).join(",") + ",kex-strict-s-v00@openssh.com";
    let ciphers = CIPHERS.map(|(name, _)| name).join(",");
    kexinit_with(cookie, &methods, &ciphers)
}

pub fn kexinit_with(cookie: &[u8], methods: &str, ciphers: &str) -> Writer {
    let lists = [
        methods, ED25519, ciphers, ciphers, MAC, MAC, "none", "none", "", "",
    ];
    let message = Writer::new(number::KEXINIT).raw(cookie);
    lists
        .into_iter()
        .fold(message, Writer::string)
        .byte(0)
        .u32(0)
}

/// The algorithms and options negotiated from the client's KEXINIT.
#[derive(Clone, Copy)]
pub struct NegotiatedAlgorithms {
    method: KexMethod,
    /// The cipher for each direction: client to server, then server to client.
    ciphers: [Algorithm; 2],
    pub is_strict: bool,
    pub supports_ext_info: bool,
    /// Whether the client guessed the key exchange method wrongly. If so, its next packet must be ignored.
    pub has_wrong_guess: bool,
}

impl NegotiatedAlgorithms {
    pub fn parse(mut reader: Reader<'_>) -> Result<Self, SshError> {
        reader.array::<16>()?;
        let mut lists = [""; 10];
        for list in &mut lists {
            *list = reader.text()?;
        }
        let [methods, host_keys, from, to, _, _, compressions @ .., _, _] = lists;
        let has = |name| methods.split(',').any(|it| it == name);
        let begins_with = |list: &str, name| list.split(',').next() == Some(name);
        let is_guess_right = begins_with(methods, METHODS[0].0) && begins_with(host_keys, ED25519);
        let method = choose(methods, &METHODS, "key exchange method")?;
        choose(host_keys, &[(ED25519, ())], "host key algorithm")?;
        for list in compressions {
            choose(list, &[("none", ())], "compression method")?;
        }
        Ok(Self {
            method,
            ciphers: [
                choose(from, &CIPHERS, "cipher")?,
                choose(to, &CIPHERS, "cipher")?,
            ],
            is_strict: has("kex-strict-c-v00@openssh.com"),
            supports_ext_info: has("ext-info-c"),
            has_wrong_guess: reader.flag()? && !is_guess_right,
        })
    }
}

/// The first supported algorithm in the client's list.
fn choose<T: Copy>(list: &str, known: &[(&str, T)], kind: &'static str) -> Result<T, SshError> {
    let found = list
        .split(',')
        .find_map(|name| known.iter().find(|it| it.0 == name));
    found.map(|it| it.1).ok_or(SshError::NoAlgorithm(kind))
}

/// The inputs for replying to a client's key share.
pub struct KexInput {
    pub negotiated: NegotiatedAlgorithms,
    /// Hash state covering both version strings and both KEXINITs.
    pub transcript: Sha256,
    pub share: Vec<u8>,
    pub session_id: Option<Hash>,
    /// Random bytes for X25519 and for ML-KEM.
    pub random: [[u8; 32]; 2],
}

pub struct KexOutput {
    pub reply: Writer,
    pub session_id: Hash,
    /// The cipher for each direction: client to server, then server to client.
    pub ciphers: [Cipher; 2],
}

impl KexInput {
    pub fn compute(self, host: &HostKey) -> Option<KexOutput> {
        let (lattice_key, point) = self.share.split_last_chunk()?;
        let curve_secret = x25519(self.random[0], *point);
        // A low-order point yields zero, whatever our secret.
        if curve_secret == [0; 32] {
            return None;
        }

        let own_point = x25519(self.random[0], X25519_BASEPOINT_BYTES);
        let (own_share, secret) = match self.negotiated.method {
            KexMethod::Curve if lattice_key.is_empty() => {
                (own_point.to_vec(), Writer::default().mpint(&curve_secret))
            }
            KexMethod::Curve => return None,
            KexMethod::Hybrid => {
                let key = EncapsulationKey::<MlKem768>::new(lattice_key.try_into().ok()?).ok()?;
                let (sealed, secret) = key.encapsulate_deterministic(&self.random[1].into());
                let both = sha256(&[&secret, &curve_secret]);
                (
                    [&sealed[..], &own_point].concat(),
                    Writer::default().string(both),
                )
            }
        };

        let blob = host.blob();
        let rest = Writer::default()
            .string(&blob)
            .string(&self.share)
            .string(&own_share);
        let digest: Hash = self
            .transcript
            .chain_update(rest.raw(&secret.0).0)
            .finalize()
            .into();

        let session_id = self.session_id.unwrap_or(digest);
        let reply = Writer::new(number::KEX_REPLY)
            .string(blob)
            .string(own_share);
        Some(KexOutput {
            reply: reply.string(host.sign(&digest)),
            session_id,
            ciphers: derive_ciphers(self.negotiated.ciphers, &secret.0, &digest, &session_id),
        })
    }
}

/// Derives the client-to-server and server-to-client ciphers (RFC 4253, section 7.2).
pub fn derive_ciphers(
    algorithms: [Algorithm; 2],
    secret: &[u8],
    digest: &Hash,
    session_id: &Hash,
) -> [Cipher; 2] {
    [0, 1].map(|direction| {
        let [nonce, key] =
            b"AC".map(|letter| sha256(&[secret, digest, &[letter + direction], session_id]));
        let keys = [key, sha256(&[secret, digest, &key])];
        Cipher::new(algorithms[usize::from(direction)], keys, &nonce)
    })
}
