//! Loads certificates, private keys and trusted roots from PEM files.

use crate::provider::sign::PrivateKey;
use crate::{Provider, TlsError};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, SliceReader};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// A certificate chain with its private key, which this node can present to peers.
#[derive(Clone, Debug)]
pub struct Certificate {
    pub(crate) chain: Arc<CertifiedKey>,
    /// DNS names, which may begin with `*.`.
    pub names: Vec<String>,
    pub key_kind: &'static str,
    pub expires_unix_secs: u64,
}

impl Certificate {
    /// Reads a certificate, its intermediates, and its key.
    pub fn from_pem(pem: &[u8], provider: &Provider) -> Result<Self, TlsError> {
        let chain = certificates(pem)?;
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| TlsError::NoKey)?;
        let key = PrivateKey::parse(&key, provider.random);
        Self::new(chain, key.ok_or(TlsError::UnsupportedKey)?)
    }

    pub(crate) fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKey,
    ) -> Result<Self, TlsError> {
        let key_kind = key.kind();
        let chain = Arc::new(CertifiedKey::new(chain, Arc::new(key)));
        chain.keys_match()?;
        let first = chain.end_entity_cert()?;
        Ok(Self {
            names: dns_names(first)?,
            key_kind,
            expires_unix_secs: expiry(first).map_err(|_| TlsError::BadCertificate)?,
            chain: chain.clone(),
        })
    }
}

/// The authorities that servers are checked against.
#[derive(Clone, Debug)]
pub struct TrustedRoots(pub(crate) RootCertStore);

impl TrustedRoots {
    /// Mozilla's root store.
    pub fn mozilla() -> Self {
        Self(webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect())
    }

    pub fn with_pem(mut self, pem: &[u8]) -> Result<Self, TlsError> {
        for root in certificates(pem)? {
            self.0.add(root)?;
        }
        Ok(self)
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }
}

/// Returns only the certificates of a PEM file, without any private key.
pub fn certificates_pem(pem: &[u8]) -> Result<String, TlsError> {
    Ok(certificates(pem)?
        .iter()
        .map(|it| encode_pem("CERTIFICATE", it))
        .collect())
}

/// Returns the DNS names of a PEM file's first certificate. Unlike loading its key, this is fast.
pub fn certificate_names(pem: &[u8]) -> Result<Vec<String>, TlsError> {
    dns_names(&CertificateDer::from_pem_slice(pem).map_err(|_| TlsError::NoCertificate)?)
}

/// Returns when a PEM file's first certificate expires, in Unix seconds.
pub fn certificate_expiry(pem: &[u8]) -> Option<u64> {
    expiry(&CertificateDer::from_pem_slice(pem).ok()?).ok()
}

fn dns_names(certificate: &CertificateDer<'_>) -> Result<Vec<String>, TlsError> {
    let parsed =
        webpki::EndEntityCert::try_from(certificate).map_err(|_| TlsError::BadCertificate)?;
    Ok(parsed
        .valid_dns_names()
        .map(str::to_ascii_lowercase)
        .collect())
}

pub(crate) fn encode_pem(label: &str, der: &[u8]) -> String {
    der::pem::encode_string(label, der::pem::LineEnding::LF, der).unwrap_or_default()
}

fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or(TlsError::NoCertificate)
}

/// Reads the expiry time (`notAfter`) of a version 3 certificate (RFC 5280, 4.1).
fn expiry(certificate: &[u8]) -> der::Result<u64> {
    let mut value = AnyRef::from_der(certificate)?;
    // Descend through `tbsCertificate` and `validity` to `notAfter`.
    for index in [0, 4, 1] {
        let mut fields = SliceReader::new(value.value())?;
        for _ in 0..=index {
            value = AnyRef::decode(&mut fields)?;
        }
    }
    let time = match value.decode_as::<UtcTime>() {
        Ok(time) => time.to_unix_duration(),
        Err(_) => value.decode_as::<GeneralizedTime>()?.to_unix_duration(),
    };
    Ok(time.as_secs())
}
