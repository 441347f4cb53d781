//! Checks the signatures of certificates and handshakes.

use core::ops::RangeInclusive;
use der::oid::AssociatedOid;
use p256::ecdsa::signature::hazmat::PrehashVerifier;
use rsa::pkcs1::DecodeRsaPublicKey;
use rsa::traits::PublicKeyParts;
use rustls::SignatureScheme as Scheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};
use sha2::digest::FixedOutputReset;
use sha2::{Digest, Sha256, Sha384, Sha512};

/// Accepted RSA key sizes. Shorter keys are weak, and longer ones would let a peer keep a core busy.
pub const RSA_BITS: RangeInclusive<u32> = 2048..=4096;

/// A function that verifies a signature, given the public key, the message and the signature.
type Check = fn(&[u8], &[u8], &[u8]) -> Option<()>;

#[derive(Debug)]
struct Algorithm {
    key: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    check: Check,
}

macro_rules! algorithms {
    ($( $key:ident, $signature:ident, $check:expr $(=> $scheme:ident)?; )+) => {
        WebPkiSupportedAlgorithms {
            all: &[$( algorithms!(@ $key, $signature, $check), )+],
            mapping: &[$($( (Scheme::$scheme, &[algorithms!(@ $key, $signature, $check)]), )?)+],
        }
    };
    (@ $key:ident, $signature:ident, $check:expr) => {
        &Algorithm { key: alg_id::$key, signature: alg_id::$signature, check: $check }
    };
}

/// The supported signature algorithms.
///
/// An algorithm that has no TLS signature scheme is used only for certificates. rustls itself rejects PKCS #1 v1.5 in
/// handshakes.
pub static ALGORITHMS: WebPkiSupportedAlgorithms = algorithms! {
    ECDSA_P256, ECDSA_SHA256, ecdsa_p256::<Sha256> => ECDSA_NISTP256_SHA256;
    ECDSA_P256, ECDSA_SHA384, ecdsa_p256::<Sha384>;
    ECDSA_P384, ECDSA_SHA256, ecdsa_p384::<Sha256>;
    ECDSA_P384, ECDSA_SHA384, ecdsa_p384::<Sha384> => ECDSA_NISTP384_SHA384;
    ED25519, ED25519, ed25519 => ED25519;
    RSA_ENCRYPTION, RSA_PSS_SHA256, rsa_pss::<Sha256> => RSA_PSS_SHA256;
    RSA_ENCRYPTION, RSA_PSS_SHA384, rsa_pss::<Sha384> => RSA_PSS_SHA384;
    RSA_ENCRYPTION, RSA_PSS_SHA512, rsa_pss::<Sha512> => RSA_PSS_SHA512;
    RSA_ENCRYPTION, RSA_PKCS1_SHA256, rsa_pkcs1::<Sha256> => RSA_PKCS1_SHA256;
    RSA_ENCRYPTION, RSA_PKCS1_SHA384, rsa_pkcs1::<Sha384> => RSA_PKCS1_SHA384;
    RSA_ENCRYPTION, RSA_PKCS1_SHA512, rsa_pkcs1::<Sha512> => RSA_PKCS1_SHA512;
};

impl SignatureVerificationAlgorithm for Algorithm {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        (self.check)(key, message, signature).ok_or(InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.key
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

fn ecdsa_p256<D: Digest>(key: &[u8], message: &[u8], signature: &[u8]) -> Option<()> {
    let key = p256::ecdsa::VerifyingKey::from_sec1_bytes(key).ok()?;
    let signature = p256::ecdsa::Signature::from_der(signature).ok()?;
    key.verify_prehash(&D::digest(message), &signature).ok()
}

fn ecdsa_p384<D: Digest>(key: &[u8], message: &[u8], signature: &[u8]) -> Option<()> {
    let key = p384::ecdsa::VerifyingKey::from_sec1_bytes(key).ok()?;
    let signature = p384::ecdsa::Signature::from_der(signature).ok()?;
    key.verify_prehash(&D::digest(message), &signature).ok()
}

fn ed25519(key: &[u8], message: &[u8], signature: &[u8]) -> Option<()> {
    let key = ed25519_dalek::VerifyingKey::try_from(key).ok()?;
    key.verify_strict(message, &signature.try_into().ok()?).ok()
}

fn rsa_pss<D: Digest + FixedOutputReset>(
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Option<()> {
    rsa_key(key)?.pss_verify::<D>(message, signature).ok()
}

fn rsa_pkcs1<D: Digest + AssociatedOid>(
    key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> Option<()> {
    rsa_key(key)?.pkcs1v15_verify::<D>(message, signature).ok()
}

fn rsa_key(key: &[u8]) -> Option<rsa::PublicKey> {
    let key = rsa::PublicKey::from_pkcs1_der(key).ok()?;
    RSA_BITS.contains(&key.n().bit_width()).then_some(key)
}
