//! The choice between software and processor instructions for cryptography.
//!
//! Emulators offer instructions that are slower than software, or wrong. So software runs until [`choose`] has compared
//! the answers and the speed of both. The choice can take effect in the middle of a message.

use crate::aes::{Aes256, Block, Direction};
use crate::gcm::aead::{AeadInOut, KeyInit};
use crate::gcm::{Aes128Gcm, GhashKey};
use crate::time::Instant;
use crate::{crc32c, digest};
use chacha20poly1305::ChaCha20Poly1305;
use core::hint::black_box;
use spin::Once;

/// Not a power of two, so that the code for remainders is tested, too.
const SAMPLE_BYTES: usize = 4096 - 1;
/// The fastest run counts: interrupts, a busy host and an emulator's translation only ever add time.
const RUNS: usize = 16;

/// Takes the round keys of encryption for both directions.
type AesFn = fn(&[Block], Direction, &mut [Block]);
type GhashFn = fn(&GhashKey, &mut u128, &[Block]);
type Sha256Fn = fn(&mut [u32; 8], &[[u8; 64]]);
type Crc32cFn = fn(u32, &[[u8; 8]]) -> u32;

/// The block functions that use special instructions; `None` stands for software.
#[derive(Clone, Copy)]
pub struct Instructions {
    pub aes: Option<AesFn>,
    pub ghash: Option<GhashFn>,
    pub sha256: Option<Sha256Fn>,
    pub crc32c: Option<Crc32cFn>,
}

const SOFTWARE: Instructions = Instructions {
    aes: None,
    ghash: None,
    sha256: None,
    crc32c: None,
};

crate::named_enum! {
    /// Whether an algorithm uses instructions, or why not.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Outcome {
        Used => "used",
        NotOffered => "not offered",
        Slower => "unused (software is faster)",
        Wrong => "failed self-test",
    }
}

/// The result of comparing the two implementations of an algorithm.
#[derive(Debug)]
pub struct Comparison {
    pub algorithm: &'static str,
    pub outcome: Outcome,
    pub software_bytes_per_s: Option<u64>,
    pub hardware_bytes_per_s: Option<u64>,
}

/// What [`choose`] has measured.
#[derive(Debug)]
pub struct Measurements {
    pub comparisons: [Comparison; 4],
    /// The rates of the two ciphers after the choice.
    pub aes_gcm_bytes_per_s: Option<u64>,
    pub chacha20_poly1305_bytes_per_s: Option<u64>,
}

static CHOSEN: Once<Instructions> = Once::new();
static MEASUREMENTS: Once<Measurements> = Once::new();

#[inline]
pub(crate) fn chosen() -> &'static Instructions {
    CHOSEN.get().unwrap_or(&SOFTWARE)
}

pub fn measurements() -> Option<&'static Measurements> {
    MEASUREMENTS.get()
}

/// Whether AES-128-GCM is known to be faster than ChaCha20-Poly1305.
pub fn is_aes_gcm_faster() -> bool {
    measurements().is_some_and(|it| it.aes_gcm_bytes_per_s > it.chacha20_poly1305_bytes_per_s)
}

/// Switches to those of the `offered` functions that are correct and faster than software. Call it once per boot.
pub fn choose(offered: Instructions, now: &dyn Fn() -> Instant) {
    let (chosen, comparisons) = compare_all(offered, now);
    CHOSEN.call_once(|| chosen);
    let aes = Aes128Gcm::new(&Default::default());
    let chacha = ChaCha20Poly1305::new(&Default::default());
    let rates = measure(now, [&|it| seal(&aes, it), &|it| seal(&chacha, it)]);
    MEASUREMENTS.call_once(|| Measurements {
        comparisons,
        aes_gcm_bytes_per_s: rates[0].0,
        chacha20_poly1305_bytes_per_s: rates[1].0,
    });
}

fn seal(cipher: &impl AeadInOut, text: &mut [u8]) {
    black_box(
        cipher
            .encrypt_inout_detached(&Default::default(), &[], text.into())
            .ok(),
    );
}

fn compare_all(
    offered: Instructions,
    now: &dyn Fn() -> Instant,
) -> (Instructions, [Comparison; 4]) {
    let compare = |algorithm, is_offered: bool, work: &dyn Fn(&Instructions, &mut [u8])| {
        let [(software, expected), (hardware, answer)] =
            measure(now, [&|it| work(&SOFTWARE, it), &|it| work(&offered, it)]);
        Comparison {
            algorithm,
            outcome: if !is_offered {
                Outcome::NotOffered
            } else if answer != expected {
                Outcome::Wrong
            } else if hardware < software {
                Outcome::Slower
            } else {
                Outcome::Used
            },
            software_bytes_per_s: software,
            hardware_bytes_per_s: hardware.filter(|_| is_offered),
        }
    };

    let gcm = Aes128Gcm::new(&[1; 16].into());
    let aes256 = Aes256::new(&[2; 32].into());
    let aes = compare("aes", offered.aes.is_some(), &|with, sample| {
        let (front, back) = sample.split_at_mut(SAMPLE_BYTES / 2 - 16);
        gcm.cipher
            .apply_with(with, Direction::Encrypt, front.as_chunks_mut().0);
        aes256.apply_with(with, Direction::Decrypt, back.as_chunks_mut().0);
    });

    let ghash = compare("ghash", offered.ghash.is_some(), &|with, sample| {
        let hash = gcm.ghash_with(with, &[sample]);
        sample[..16].copy_from_slice(&hash.to_le_bytes());
    });

    let sha256 = compare("sha256", offered.sha256.is_some(), &|with, sample| {
        let mut state = digest::INITIAL_STATE;
        digest::compress_with(with, &mut state, sample.as_chunks().0);
        sample[..32].copy_from_slice(state.map(u32::to_le_bytes).as_flattened());
    });

    let crc32c = compare("crc32c", offered.crc32c.is_some(), &|with, sample| {
        let crc = crc32c::extend_with(with, 0, sample);
        sample[..4].copy_from_slice(&crc.to_le_bytes());
    });

    let chosen = Instructions {
        aes: offered.aes.filter(|_| aes.outcome == Outcome::Used),
        ghash: offered.ghash.filter(|_| ghash.outcome == Outcome::Used),
        sha256: offered.sha256.filter(|_| sha256.outcome == Outcome::Used),
        crc32c: offered.crc32c.filter(|_| crc32c.outcome == Outcome::Used),
    };
    (chosen, [aes, ghash, sha256, crc32c])
}

/// Leaves its answer in the sample, which is the input of its next run.
type Work<'a> = &'a dyn Fn(&mut [u8]);

/// Returns the bytes per second and the last answer of each. They take turns, so that a slow phase hits both.
fn measure(now: &dyn Fn() -> Instant, works: [Work; 2]) -> [(Option<u64>, [u8; SAMPLE_BYTES]); 2] {
    let mut results = [(None, core::array::from_fn(|at| (at % 251) as u8)); 2];
    for _ in 0..RUNS {
        for (work, (best, sample)) in works.iter().zip(&mut results) {
            let start = now();
            work(black_box(sample));
            let nanos = now().since(start).as_nanos();
            *best = (SAMPLE_BYTES as u64 * 1_000_000_000)
                .checked_div(nanos)
                .max(*best);
        }
    }
    results
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Duration;
    use core::cell::Cell;
    use sha2::block_api::compress256;

    /// Offers `sha256`, whose run number `n` takes `nanos(n)`, while software takes 100 ns.
    fn outcome(sha256: Option<Sha256Fn>, nanos: fn(usize) -> u64) -> Outcome {
        let readings = Cell::new(0);
        let now = || {
            let index = readings.replace(readings.get() + 1);
            Instant::ZERO + Duration::from_nanos([0, 100, 0, nanos(index / 4 % RUNS)][index % 4])
        };
        let (chosen, [_, _, it, _]) = compare_all(Instructions { sha256, ..SOFTWARE }, &now);
        assert_eq!(chosen.sha256.is_some(), it.outcome == Outcome::Used);
        it.outcome
    }

    #[test]
    fn instructions_are_used_only_if_correct_and_faster() {
        let wrong: Sha256Fn = |state, blocks| compress256(state, &blocks[1..]);
        assert_eq!(outcome(Some(compress256), |_| 50), Outcome::Used);
        assert_eq!(outcome(Some(compress256), |_| 150), Outcome::Slower);
        assert_eq!(outcome(Some(wrong), |_| 50), Outcome::Wrong);
        assert_eq!(outcome(None, |_| 50), Outcome::NotOffered);
    }

    #[test]
    fn one_undisturbed_run_is_enough() {
        let nanos = |run| if run == 5 { 50 } else { 1_000_000 };
        assert_eq!(outcome(Some(compress256), nanos), Outcome::Used);
    }
}
