//! Signs ACME requests: JSON Web Signatures with ES256 (RFC 7515).

use crate::provider::sign::generate_p256;
use alloc::format;
use alloc::string::{String, ToString};
use base64ct::{Base64UrlUnpadded, Encoding};
use p256::ecdsa::signature::Signer;
use p256::ecdsa::{Signature, SigningKey};
use rayos_base::digest::sha256;
use serde_json::{Value, json};

pub(super) struct AccountKey {
    key: SigningKey,
    /// The account's URL, which stands for the key once the server has assigned it.
    pub url: Option<String>,
}

impl AccountKey {
    pub(super) fn new(mut secret: [u8; 32]) -> Self {
        let key = generate_p256(|| {
            secret = sha256(&[b"rayos acme account", &secret]);
            secret
        });
        Self { key, url: None }
    }

    /// The public key, with its members in the order that a thumbprint needs (RFC 7638).
    fn jwk(&self) -> Value {
        let point = self.key.verifying_key().to_sec1_point(false);
        let (x, y) = point.as_bytes()[1..].split_at(32);
        json!({"crv": "P-256", "kty": "EC", "x": base64url(x), "y": base64url(y)})
    }

    pub(super) fn thumbprint(&self) -> String {
        base64url(&sha256(&[self.jwk().to_string().as_bytes()]))
    }

    pub(super) fn sign(&self, url: &str, nonce: &str, payload: &str) -> Option<String> {
        let mut header = json!({"alg": "ES256", "nonce": nonce, "url": url});
        match &self.url {
            Some(account) => header["kid"] = account.as_str().into(),
            None => header["jwk"] = self.jwk(),
        }
        let header = base64url(header.to_string().as_bytes());
        let payload = base64url(payload.as_bytes());
        let signature: Signature = self
            .key
            .try_sign(format!("{header}.{payload}").as_bytes())
            .ok()?;
        let signature = base64url(&signature.to_bytes());
        Some(json!({"protected": header, "payload": payload, "signature": signature}).to_string())
    }
}

pub(super) fn base64url(bytes: &[u8]) -> String {
    Base64UrlUnpadded::encode_string(bytes)
}
