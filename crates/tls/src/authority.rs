//! A certificate authority derived from a secret (RFC 5280).
//!
//! Nodes with the same secret compute the same root, byte for byte, because ECDSA signatures are deterministic
//! (RFC 6979). Its keys are P-256, since browsers do not accept Ed25519.

use crate::certificate::encode_pem;
use crate::provider::sign::{PrivateKey, generate_p256};
use crate::{Certificate, Provider, TlsError};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::net::IpAddr;
use core::ops::Range;
use core::time::Duration;
use der::Encode;
use der::asn1::{GeneralizedTime, UtcTime};
use rustls::pki_types::{CertificateDer, alg_id};
use rustls::sign::{Signer, SigningKey};
use sha2::{Digest, Sha256};

const DAY_SECS: u64 = 86_400;
const LIFETIME_SECS: u64 = 7 * DAY_SECS;
/// The root certificate's validity period, from 2020 to 2100, in Unix seconds.
const ROOT_VALIDITY: Range<u64> = 1_577_836_800..4_102_444_800;
/// The number of key-stretching rounds. Anyone with a certificate can test guesses of the secret, so each guess must be
/// slow.
const STRETCH_ROUNDS: usize = 1 << 15;

const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
const OID: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const KEY_ID: u8 = 0x80;
const DNS_NAME: u8 = 0x82;
const IP_ADDRESS: u8 = 0x87;
const ATTRIBUTES: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

const TRUE: &[u8] = &[1, 1, 0xff];
const VERSION_3: &[u8] = &[0xa0, 3, INTEGER, 1, 2];
const NO_INTERMEDIATES: &[u8] = &[INTEGER, 1, 0];
const SIGNS_CERTIFICATES: &[u8] = &[BIT_STRING, 2, 2, 0x04];
const SIGNS_HANDSHAKES: &[u8] = &[BIT_STRING, 2, 7, 0x80];
const COMMON_NAME: &[u8] = &[OID, 3, 0x55, 4, 3];
const EXTENSION_REQUEST: &[u8] = &[OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
const P256_PARAMETERS: &[u8] = &[0xa0, 10, OID, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const SERVER_AUTH: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[OID, 8, 0x2b, 6, 1, 5, 5, 7, 3, 2];

/// X.509 extensions, numbered by their OID arc under 2.5.29.
#[derive(Clone, Copy)]
enum Extension {
    SubjectKeyId = 14,
    KeyUsage = 15,
    AlternativeNames = 17,
    BasicConstraints = 19,
    AuthorityKeyId = 35,
    ExtendedKeyUsage = 37,
}

#[derive(Clone, Debug)]
pub struct Authority {
    key: PrivateKey,
    key_id: Vec<u8>,
    name: String,
    pub(crate) root: CertificateDer<'static>,
}

impl Authority {
    pub fn new(secret: &[u8]) -> Result<Self, TlsError> {
        let mut state = Sha256::new_with_prefix(b"rayos authority")
            .chain_update(secret)
            .finalize();
        let key = PrivateKey::generate_p256(|| {
            for _ in 0..STRETCH_ROUNDS {
                state = Sha256::digest(state);
            }
            state.into()
        });
        let digest = Sha256::digest(key.public_key().ok_or(TlsError::Internal)?);
        // Clients find a root certificate by its name, so two clusters must not use the same name.
        let number = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
        let mut own = Self {
            key,
            key_id: digest[..16].to_vec(),
            name: format!("RayOS authority {number:08x}"),
            root: Vec::new().into(),
        };
        let extensions = [
            Extension::BasicConstraints.with(&value(SEQUENCE, &[TRUE, NO_INTERMEDIATES])),
            Extension::KeyUsage.with(SIGNS_CERTIFICATES),
            Extension::SubjectKeyId.with(&value(OCTET_STRING, &[&own.key_id])),
        ];
        own.root = own.sign(&own.key_id, &own.name, &own.key, ROOT_VALIDITY, &extensions)?;
        Ok(own)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The SHA-256 of the root certificate.
    pub fn fingerprint(&self) -> [u8; 32] {
        Sha256::digest(&self.root).into()
    }

    /// The root certificate, for clients to trust.
    pub fn root_pem(&self) -> String {
        encode_pem("CERTIFICATE", &self.root)
    }

    /// Issues a certificate with a new key for the given names and addresses. The first name becomes the certificate's
    /// subject.
    pub(crate) fn issue(
        &self,
        names: &[String],
        provider: &Provider,
    ) -> Result<Certificate, TlsError> {
        let key = PrivateKey::generate_p256(|| provider.random.bytes());
        let extensions = [
            Extension::BasicConstraints.with(&value(SEQUENCE, &[])),
            Extension::KeyUsage.with(SIGNS_HANDSHAKES),
            Extension::ExtendedKeyUsage.with(&value(SEQUENCE, &[SERVER_AUTH, CLIENT_AUTH])),
            Extension::AuthorityKeyId.with(&value(SEQUENCE, &[&value(KEY_ID, &[&self.key_id])])),
            alternative_names(names),
        ];
        // Backdate by a day, in case a machine's clock shows local time instead of UTC.
        let now = provider.unix_secs();
        let validity = now.saturating_sub(DAY_SECS)..now + LIFETIME_SECS;
        let subject = names.first().ok_or(TlsError::Internal)?;
        let serial = provider.random.bytes::<16>();
        let signed = self.sign(&serial, subject, &key, validity, &extensions)?;
        Certificate::new(vec![signed], key)
    }

    fn sign(
        &self,
        serial: &[u8],
        subject: &str,
        key: &PrivateKey,
        validity: Range<u64>,
        extensions: &[Vec<u8>],
    ) -> Result<CertificateDer<'static>, TlsError> {
        let algorithm = value(SEQUENCE, &[&alg_id::ECDSA_SHA256]);
        let fields = [
            VERSION_3,
            // Start the serial number with the byte 1, so that it is positive and has no leading zeros.
            &value(INTEGER, &[&[1], serial]),
            &algorithm,
            &name(&self.name),
            &value(SEQUENCE, &[&time(validity.start)?, &time(validity.end)?]),
            &name(subject),
            &key.public_key().ok_or(TlsError::Internal)?,
            &value(EXTENSIONS, &[&value(SEQUENCE, &[&extensions.concat()])]),
        ];
        Ok(signed_sequence(&self.key, &fields)?.into())
    }
}

/// A credential for `Role::UserServer`. The caller stores its fingerprint, and decides when it expires.
///
/// It is self-signed, because nodes take any client with a certificate of their authority for a node.
pub struct UserCertificate {
    pub pem: String,
    pub key_pem: String,
    /// The SHA-256 of the certificate.
    pub fingerprint: [u8; 32],
}

impl UserCertificate {
    pub fn generate(user: &str, provider: &Provider) -> Result<Self, TlsError> {
        let (key, key_pem) = exportable_key(provider);
        let issuer = Authority {
            key,
            key_id: Vec::new(),
            name: user.into(),
            root: Vec::new().into(),
        };
        let extensions = [
            Extension::KeyUsage.with(SIGNS_HANDSHAKES),
            Extension::ExtendedKeyUsage.with(&value(SEQUENCE, &[CLIENT_AUTH])),
        ];
        let serial = provider.random.bytes::<16>();
        let signed = issuer.sign(&serial, user, &issuer.key, ROOT_VALIDITY, &extensions)?;
        Ok(Self {
            pem: encode_pem("CERTIFICATE", &signed),
            key_pem,
            fingerprint: Sha256::digest(&signed).into(),
        })
    }
}

/// Creates a key and a certificate request (RFC 2986). Returns the request in DER and the key in PEM.
pub(crate) fn signing_request(
    names: &[String],
    provider: &Provider,
) -> Result<(Vec<u8>, String), TlsError> {
    let (key, key_pem) = exportable_key(provider);
    let extensions = value(SET, &[&value(SEQUENCE, &[&alternative_names(names)])]);
    let fields: [&[u8]; 4] = [
        &[INTEGER, 1, 0],
        // The subject is empty, because a common name holds only 64 bytes.
        &[SEQUENCE, 0],
        &key.public_key().ok_or(TlsError::Internal)?,
        &value(
            ATTRIBUTES,
            &[&value(SEQUENCE, &[EXTENSION_REQUEST, &extensions])],
        ),
    ];
    Ok((signed_sequence(&key, &fields)?, key_pem))
}

/// Creates a key, and returns it with its PEM.
fn exportable_key(provider: &Provider) -> (PrivateKey, String) {
    let key = generate_p256(|| provider.random.bytes());
    let sec1 = value(
        SEQUENCE,
        &[
            &[INTEGER, 1, 1],
            &value(OCTET_STRING, &[&key.to_bytes()]),
            P256_PARAMETERS,
        ],
    );
    (
        PrivateKey::P256(key.into()),
        encode_pem("EC PRIVATE KEY", &sec1),
    )
}

fn signed_sequence(key: &PrivateKey, fields: &[&[u8]]) -> Result<Vec<u8>, TlsError> {
    let signed = value(SEQUENCE, fields);
    let algorithm = value(SEQUENCE, &[&alg_id::ECDSA_SHA256]);
    let signature = value(BIT_STRING, &[&[0], &key.sign(&signed)?]);
    Ok(value(SEQUENCE, &[&signed, &algorithm, &signature]))
}

fn alternative_names(names: &[String]) -> Vec<u8> {
    let alternatives = names.iter().flat_map(|name| match name.parse() {
        Ok(IpAddr::V4(address)) => value(IP_ADDRESS, &[&address.octets()]),
        Ok(IpAddr::V6(address)) => value(IP_ADDRESS, &[&address.octets()]),
        Err(_) => value(DNS_NAME, &[name.as_bytes()]),
    });
    let alternatives: Vec<_> = alternatives.collect();
    Extension::AlternativeNames.with(&value(SEQUENCE, &[&alternatives]))
}

impl Extension {
    fn with(self, content: &[u8]) -> Vec<u8> {
        let critical = match self {
            Self::BasicConstraints | Self::KeyUsage => TRUE,
            _ => &[],
        };
        let id = [OID, 3, 0x55, 29, self as u8];
        value(SEQUENCE, &[&id, critical, &value(OCTET_STRING, &[content])])
    }
}

/// Encodes a DER value: the tag, the length, then the concatenated `parts`.
fn value(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let digits = &length[content.len().leading_zeros() as usize / 8..];
    match content.len() {
        short @ ..128 => [&[tag, short as u8][..], &content].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8], digits, &content].concat(),
    }
}

fn name(common: &str) -> Vec<u8> {
    let pair = value(
        SEQUENCE,
        &[COMMON_NAME, &value(UTF8_STRING, &[common.as_bytes()])],
    );
    value(SEQUENCE, &[&value(SET, &[&pair])])
}

/// Encodes a time in DER. Years before 2050 must have two digits (RFC 5280, 4.1.2.5).
fn time(unix_secs: u64) -> Result<Vec<u8>, TlsError> {
    let since = Duration::from_secs(unix_secs);
    let encoded = match UtcTime::from_unix_duration(since) {
        Ok(time) => time.to_der(),
        Err(_) => GeneralizedTime::from_unix_duration(since).and_then(|time| time.to_der()),
    };
    encoded.map_err(|_| TlsError::Internal)
}
