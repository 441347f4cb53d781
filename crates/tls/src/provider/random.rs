//! Random bytes from a seed, for several cores without a lock.
//!
//! Each draw hashes the key with a unique counter value. Half of the hash is the result; the other half replaces the
//! key, so that the state does not reveal earlier results. Racing draws may see a mix of two keys, which is as secret
//! as either.

use alloc::boxed::Box;
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use rsa::rand_core::{TryCryptoRng, TryRng};
use rustls::crypto::{GetRandomFailed, SecureRandom};
use sha2::{Digest, Sha512};

#[derive(Clone, Copy)]
pub struct Random(&'static State);

#[derive(Default)]
struct State {
    key: [AtomicU64; 4],
    draws: AtomicU64,
}

impl Random {
    pub fn new(seed: [u8; 32]) -> Self {
        let random = Self(Box::leak(Box::default()));
        random.set_key(&seed);
        random
    }

    pub fn bytes<const COUNT: usize>(self) -> [u8; COUNT] {
        let mut bytes = [0; COUNT];
        self.draw(&mut bytes);
        bytes
    }

    #[cfg(not(target_os = "none"))]
    pub fn reseed(self, seed: [u8; 32]) {
        self.set_key(&seed);
        self.0.draws.store(0, Relaxed);
    }

    fn set_key(self, key: &[u8]) {
        for (word, bytes) in self.0.key.iter().zip(key.as_chunks().0) {
            word.store(u64::from_le_bytes(*bytes), Relaxed);
        }
    }

    fn draw(self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(32) {
            let mut hash = Sha512::new();
            for word in &self.0.key {
                hash.update(word.load(Relaxed).to_le_bytes());
            }
            hash.update(self.0.draws.fetch_add(1, Relaxed).to_le_bytes());
            let hash = hash.finalize();
            chunk.copy_from_slice(&hash[..chunk.len()]);
            self.set_key(&hash[32..]);
        }
    }
}

impl SecureRandom for Random {
    fn fill(&self, bytes: &mut [u8]) -> Result<(), GetRandomFailed> {
        self.draw(bytes);
        Ok(())
    }
}

impl TryRng for Random {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        Ok(u32::from_le_bytes(self.bytes()))
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        Ok(u64::from_le_bytes(self.bytes()))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        self.draw(bytes);
        Ok(())
    }
}

impl TryCryptoRng for Random {}

impl fmt::Debug for Random {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Random")
    }
}
