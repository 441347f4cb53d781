//! The host's key, the keys of users, and their fingerprints.

use crate::SshError;
use crate::wire::{Reader, ReaderExt, Writer};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use base64ct::{Base64, Base64Unpadded, Encoding};
use core::fmt;
use core::ops::RangeInclusive;
use ed25519_dalek::{Signer, SigningKey};
use p256::ecdsa::signature::hazmat::PrehashVerifier;
use rsa::BoxedUint;
use sha2::{Digest, Sha256, Sha512};

pub const ED25519: &str = "ssh-ed25519";
const ECDSA: &str = "ecdsa-sha2-nistp256";
const RSA: &str = "ssh-rsa";
/// Accepted signature algorithms. `ssh-rsa` is excluded because it uses SHA-1.
pub const SIGNATURE_ALGORITHMS: [&str; 4] = [ED25519, ECDSA, "rsa-sha2-512", "rsa-sha2-256"];
/// Accepted RSA key sizes. Shorter keys are weak, and longer ones would keep a core busy.
const RSA_BITS: RangeInclusive<usize> = 2048..=4096;
/// The maximum size of an encoded key. An 8192-bit RSA key fits, so that it can be decoded and reported as unsupported.
const KEY_BYTES_MAX: usize = 1100;
const NOT_A_KEY: &str = "not a public key or a SHA256: fingerprint";

/// The SHA-256 of a public key, as `ssh-keygen -l` shows it. It is all that a server must keep of a user's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    pub(crate) fn of(blob: &[u8]) -> Self {
        Self(Sha256::digest(blob).into())
    }

    /// Parses a fingerprint, or a public key as given in the second word of a `.pub` file.
    ///
    /// This does not allocate, because settings are parsed before the heap exists.
    pub fn parse(word: &str) -> Result<Self, &'static str> {
        let mut buffer = [0; KEY_BYTES_MAX];
        if let Some(digits) = word.strip_prefix("SHA256:") {
            let digest = Base64Unpadded::decode(digits, &mut buffer).map_err(|_| NOT_A_KEY)?;
            return digest.try_into().map(Self).map_err(|_| NOT_A_KEY);
        }
        let blob = Base64::decode(word, &mut buffer).map_err(|_| NOT_A_KEY)?;
        match UserKey::parse(blob) {
            Ok(Some(_)) => Ok(Self::of(blob)),
            Ok(None) => {
                Err("unsupported key; use Ed25519, ECDSA P-256, or RSA of 2048 to 4096 bits")
            }
            Err(_) => Err(NOT_A_KEY),
        }
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SHA256:{}", Base64Unpadded::encode_string(&self.0))
    }
}

pub struct HostKey(SigningKey);

impl HostKey {
    pub fn new(seed: &[u8; 32]) -> Self {
        Self(SigningKey::from_bytes(seed))
    }

    pub fn seed(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.blob())
    }

    /// The key as it appears after the host name in `known_hosts`.
    pub fn to_openssh(&self) -> String {
        format!("{ED25519} {}", Base64::encode_string(&self.blob()))
    }

    pub(crate) fn blob(&self) -> Vec<u8> {
        Writer::default()
            .string(ED25519)
            .string(self.0.verifying_key())
            .0
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Vec<u8> {
        Writer::default()
            .string(ED25519)
            .string(self.0.sign(message).to_bytes())
            .0
    }
}

pub enum UserKey<'a> {
    Ed25519(&'a [u8]),
    Ecdsa(&'a [u8]),
    Rsa {
        exponent: &'a [u8],
        modulus: &'a [u8],
    },
}

impl<'a> UserKey<'a> {
    /// Parses a public key. Returns `None` if its type or size is not supported.
    pub fn parse(blob: &'a [u8]) -> Result<Option<Self>, SshError> {
        let mut reader = Reader::over(blob);
        let key = match reader.text()? {
            ED25519 => Self::Ed25519(reader.string()?),
            ECDSA if reader.text()? == "nistp256" => Self::Ecdsa(reader.string()?),
            RSA => {
                let exponent = reader.mpint()?;
                let modulus = reader.mpint()?;
                let unused = modulus.first().map_or(0, |first| first.leading_zeros());
                if !RSA_BITS.contains(&(8 * modulus.len() - unused as usize)) || exponent.len() > 4
                {
                    return Ok(None);
                }
                Self::Rsa { exponent, modulus }
            }
            _ => return Ok(None),
        };
        reader
            .0
            .is_empty()
            .then_some(Some(key))
            .ok_or(SshError::Malformed)
    }

    pub fn supports_algorithm(&self, algorithm: &str) -> bool {
        match self {
            Self::Ed25519(_) => algorithm == ED25519,
            Self::Ecdsa(_) => algorithm == ECDSA,
            Self::Rsa { .. } => SIGNATURE_ALGORITHMS[2..].contains(&algorithm),
        }
    }

    /// Verifies a signature on `message`. `signature` must not include the algorithm name.
    pub fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> Option<()> {
        match *self {
            Self::Ed25519(key) => {
                let key = ed25519_dalek::VerifyingKey::try_from(key).ok()?;
                key.verify_strict(message, &signature.try_into().ok()?).ok()
            }
            Self::Ecdsa(key) => {
                let key = p256::ecdsa::VerifyingKey::from_sec1_bytes(key).ok()?;
                let mut reader = Reader::over(signature);
                let mut scalar = || left_pad(reader.mpint().ok()?, 32);
                let scalars = [scalar()?, scalar()?].concat();
                let signature = p256::ecdsa::Signature::from_slice(&scalars).ok()?;
                key.verify_prehash(&Sha256::digest(message), &signature)
                    .ok()
            }
            Self::Rsa { exponent, modulus } => {
                // Some clients leave out the leading zeroes.
                let signature = left_pad(signature, modulus.len())?;
                let [modulus, exponent] = [modulus, exponent].map(BoxedUint::from_be_slice_vartime);
                let key = rsa::PublicKey::new(modulus, exponent).ok()?;
                match algorithm {
                    "rsa-sha2-512" => key.pkcs1v15_verify::<Sha512>(message, &signature).ok(),
                    _ => key.pkcs1v15_verify::<Sha256>(message, &signature).ok(),
                }
            }
        }
    }
}

/// Pads a big-endian number with zeroes to `bytes` bytes.
fn left_pad(number: &[u8], bytes: usize) -> Option<Vec<u8>> {
    let mut wide = alloc::vec![0; bytes.checked_sub(number.len())?];
    wide.extend_from_slice(number);
    Some(wide)
}
