//! The signature that a compile service appends to machine code.

use crate::{Digest, field, record};
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};

const MAGIC: &[u8; 16] = b"RAYOS COMPILED 1";

/// The compiler's digest, then the Ed25519 signature of the digests of compiler, module and code.
pub struct CodeSignature(pub [u8; 96]);

impl CodeSignature {
    pub fn sign(compiler: &Digest, module: &Digest, code: &Digest, secret: &[u8; 32]) -> Self {
        let signature = SigningKey::from_bytes(secret).sign(&message(compiler, module, code));
        Self(record(&[compiler, &signature.to_bytes()]))
    }

    /// Returns the compiler's digest, if the owner of `key` has compiled `module` to `code`.
    pub fn verify(&self, module: &Digest, code: &Digest, key: &[u8; 32]) -> Option<Digest> {
        let compiler = field(&self.0, 0);
        let signature = Signature::from_bytes(&field(&self.0, 32));
        let key = VerifyingKey::from_bytes(key).ok()?;
        let verified = key.verify_strict(&message(&compiler, module, code), &signature);
        verified.is_ok().then_some(compiler)
    }
}

fn message(compiler: &Digest, module: &Digest, code: &Digest) -> [u8; 112] {
    record(&[MAGIC, compiler, module, code])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_binds_compiler_module_and_code() {
        let [compiler, module, code, secret] = [1, 2, 3, 4].map(|it| [it; 32]);
        let key = SigningKey::from_bytes(&secret).verifying_key().to_bytes();
        let mut signature = CodeSignature::sign(&compiler, &module, &code, &secret);
        assert_eq!(signature.verify(&module, &code, &key), Some(compiler));
        assert_eq!(signature.verify(&code, &code, &key), None);
        assert_eq!(signature.verify(&module, &module, &key), None);
        signature.0[0] ^= 1;
        assert_eq!(signature.verify(&module, &code, &key), None);
    }
}
