//! Entropy from execution time jitter, modelled on Linux's jitterentropy.

use crate::digest::sha256;
use crate::entropy::Seed;
use alloc::vec;
use core::hint::black_box;

/// The number of timing samples per seed. Each is credited with 1/8 bit of entropy.
const SAMPLES: usize = 2048;
/// The size of the memory that the timed loop accesses. It is larger than a level 1 cache.
const MEMORY_BYTES: usize = 64 << 10;
/// The numbers of memory accesses per sample to try. A coarse cycle counter needs longer samples to show any variation.
const ACCESSES: [usize; 3] = [32, 256, 2048];
/// The length of the longest repeating pattern that the health test detects, in samples.
const LAG_MAX: usize = 64;

/// Times a loop with the cycle counter. Returns `None` if the timings are predictable, as in a deterministic emulator.
pub fn collect_seed(mut counter: impl FnMut() -> u64) -> Option<Seed> {
    let mut memory = vec![0_u8; MEMORY_BYTES];
    let mut index = 0;
    let mut samples = vec![[0; 2]; SAMPLES];
    ACCESSES.into_iter().find_map(|accesses| {
        for sample in &mut samples {
            let start = counter();
            for _ in 0..accesses {
                // The stride moves each access to a different page and cache line.
                index = (index + 4096 + 67) % MEMORY_BYTES;
                *black_box(&mut memory[index]) ^= 1;
            }
            *sample = (counter().wrapping_sub(start) as u16).to_le_bytes();
        }
        is_healthy(&samples).then(|| sha256(&[samples.as_flattened()]))
    })
}

/// Tests the samples with a lag predictor (NIST SP 800-90B, 6.3.8), which also detects a stuck counter and a dominant
/// value.
fn is_healthy(samples: &[[u8; 2]]) -> bool {
    (1..=LAG_MAX).all(|lag| {
        let pairs = samples.iter().zip(&samples[lag..]);
        pairs.filter(|(earlier, later)| earlier == later).count() < SAMPLES * 3 / 4
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    fn with_steps(mut step: impl FnMut(u64) -> u64) -> Option<Seed> {
        let mut now = 0;
        let mut calls = 0;
        collect_seed(|| {
            calls += 1;
            now += step(calls);
            now
        })
    }

    #[test]
    fn only_unpredictable_timings_give_a_seed() {
        let mut prng = Prng::new(1);
        assert_eq!(with_steps(|_| 0), None);
        assert_eq!(with_steps(|call| 100 + call % 37), None);
        // Simulate a deterministic machine with occasional interrupts.
        assert_eq!(with_steps(|_| 100 + 900 * u64::from(prng.one_in(20))), None);
        let seeds = [(); 2].map(|()| with_steps(|_| 100 + prng.below(3)).unwrap());
        assert_ne!(seeds[0], seeds[1]);
    }
}
