//! The kernel's random number generator and its entropy sources.
//!
//! Invariant: a `SystemRng` exists only after a source has delivered a full seed, so drawing from it cannot fail.
//!
//! The generator is ChaCha20. Every request replaces its key, so the state does not reveal earlier output
//! (<https://blog.cr.yp.to/20170723-random.html>).

use crate::digest::sha256;
use crate::time::Instant;
use alloc::vec::Vec;
use chacha20poly1305::aead::AeadInOut;
use chacha20poly1305::{ChaCha20Poly1305, KeyInit};

/// A hardware random number generator with a buffer of ready bytes.
pub trait EntropySource {
    /// Fills `bytes` with fresh random data. Returns false and takes nothing if too few bytes are ready.
    fn take(&mut self, bytes: &mut [u8]) -> bool;
}

crate::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum SeedSource {
        Rdseed => "rdseed",
        Rdrand => "rdrand",
        Virtio => "virtio-rng",
        Jitter => "jitter",
        Tpm => "tpm",
        Disk => "disk",
    }
}

impl SeedSource {
    /// The sources that are cheap enough to read on every request.
    const FAST: [Self; 3] = [Self::Rdseed, Self::Rdrand, Self::Virtio];
}

pub struct SystemRng {
    generator: Csprng,
    sources: Vec<SeedSource>,
}

impl SystemRng {
    /// Creates a generator that is seeded through `read`. Returns `None` if no source delivers a seed.
    pub fn new(mut read: impl FnMut(SeedSource) -> Option<Seed>) -> Option<Self> {
        let mut rng = Self {
            generator: Csprng::new([0; 32]),
            sources: Vec::new(),
        };
        rng.poll(&SeedSource::FAST, &mut read);
        rng.poll(&[SeedSource::Jitter], read);
        (!rng.sources.is_empty()).then_some(rng)
    }

    /// Mixes in `seed`, unless it has a repeated word. Faulty processors can report success but return all zeros or all
    /// ones.
    pub fn reseed(&mut self, source: SeedSource, seed: &Seed) {
        let words = seed.as_chunks::<8>().0;
        if (1..words.len()).any(|index| words[..index].contains(&words[index])) {
            return;
        }
        self.generator.reseed(seed);
        if !self.sources.contains(&source) {
            self.sources.push(source);
        }
    }

    fn poll(&mut self, sources: &[SeedSource], mut read: impl FnMut(SeedSource) -> Option<Seed>) {
        for &source in sources {
            if let Some(seed) = read(source) {
                self.reseed(source, &seed);
            }
        }
    }

    /// Returns random bytes. The generator is reseeded first, so that clones of a virtual machine diverge at once.
    pub fn bytes<const COUNT: usize>(
        &mut self,
        now: Instant,
        read: impl FnMut(SeedSource) -> Option<Seed>,
    ) -> [u8; COUNT] {
        self.poll(&SeedSource::FAST, read);
        self.generator.reseed(&now.as_nanos().to_le_bytes());
        self.generator.bytes()
    }

    /// The sources that have contributed since the boot.
    pub fn sources(&self) -> &[SeedSource] {
        &self.sources
    }
}

pub type Seed = [u8; 32];

/// The generator. It implements neither `Clone` nor `Default`, because either would lead to repeated output.
pub struct Csprng {
    key: Seed,
}

impl Csprng {
    /// Creates a generator, for code without access to `SystemRng`. Take `seed` from `KernelContext::random_bytes`.
    pub const fn new(seed: Seed) -> Self {
        Self { key: seed }
    }

    /// Mixes `input` into the old key, so input known to an attacker does no harm.
    pub fn reseed(&mut self, input: &[u8]) {
        self.key = sha256(&[b"rayos reseed", &self.key, input]);
    }

    pub fn fill(&mut self, bytes: &mut [u8]) {
        // Encrypting zeros yields the key stream. The authentication tag is not needed.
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
    use crate::digest::sha256;

    #[test]
    fn there_is_no_generator_without_a_working_source() {
        for seed in [None, Some([0; 32]), Some([0xff; 32])] {
            assert!(SystemRng::new(|_| seed).is_none());
        }
    }

    #[test]
    fn clones_diverge_with_the_time_or_with_any_fast_source() {
        let output = |nanos, working: Option<SeedSource>| {
            let seed = Some(sha256(&[]));
            let read = |source| seed.filter(|_| Some(source) == working);
            SystemRng::new(|_| seed)
                .unwrap()
                .bytes::<32>(Instant::from_nanos(nanos), read)
        };
        assert_ne!(output(0, None), output(1, None));
        for source in SeedSource::FAST {
            assert_ne!(output(0, None), output(0, Some(source)));
        }
    }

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
