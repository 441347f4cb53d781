//! A cryptographic random number generator: ChaCha20 with fast key erasure.
//!
//! Every request replaces the key, so the state does not reveal earlier output
//! (<https://blog.cr.yp.to/20170723-random.html>).

use crate::digest::sha256;
use chacha20poly1305::aead::AeadInOut;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit};

pub type Seed = [u8; 32];

/// Neither `Clone` nor `Default`: both would repeat output.
pub struct Csprng {
    key: Seed,
}

impl Csprng {
    /// For code that cannot reach the kernel's generator; `seed` comes from `KernelContext::seed`.
    pub const fn new(seed: Seed) -> Self {
        Self { key: seed }
    }

    /// Mixes `input` into the old key, so input known to an attacker does no harm.
    pub fn reseed(&mut self, input: &[u8]) {
        self.key = sha256(&[b"rayos reseed", &self.key, input]);
    }

    pub fn fill(&mut self, bytes: &mut [u8]) {
        // Encrypted zeros are the key stream. The tag is not needed.
        let cipher = ChaCha20Poly1305::new(&self.key.into());
        for (nonce, output) in [([0; 12], bytes), ([1; 12], &mut self.key[..])] {
            output.fill(0);
            let tag = cipher.encrypt_inout_detached(&nonce.into(), &[], output.into());
            crate::invariant!(tag.is_ok(), "256 GiB of random bytes were requested");
        }
    }

    pub fn bytes<const COUNT: usize>(&mut self) -> [u8; COUNT] {
        let mut bytes = [0; COUNT];
        self.fill(&mut bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_the_chacha20_key_stream_and_the_key_is_replaced() {
        let mut generator = Csprng::new([0; 32]);
        let first: Seed = generator.bytes();
        // RFC 8439, A.1, test vector 2.
        assert_eq!(first[..8], 0x9f07_e7be_5551_387a_u64.to_be_bytes());
        assert!(![[0; 32], first].contains(&generator.key));
    }

    #[test]
    fn output_depends_on_the_seed_and_on_later_input() {
        let output = |seed, input| {
            let mut generator = Csprng::new([seed; 32]);
            generator.reseed(&[input]);
            generator.bytes::<32>()
        };
        assert_ne!(output(1, 1), output(2, 1));
        assert_ne!(output(1, 1), output(1, 2));
    }
}
