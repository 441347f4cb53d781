//! Block functions with the instructions for AES, GHASH, SHA-256 and CRC-32C.
//!
//! They are assembly, because the kernel's target has no vector types. The 128-bit SSE forms need no XSAVE. They
//! also ignore XCR0 and keep the upper halves of the registers, which may be a guest's.
//!
//! Invariant: vector registers are borrowed with interrupts off, and restored before interrupts are enabled again. So
//! a context switch need not save them, and programs and guests neither lose their values nor see a key.

use core::arch::asm;
use core::arch::x86_64::{__cpuid, __cpuid_count};
use core::mem::MaybeUninit;
use rayos_base::acceleration::Instructions;
use rayos_base::aes::{Block, Direction};
use rayos_base::gcm::GhashKey;
use rayos_base::sync::without_interrupts;

/// The most that is processed with interrupts off. It takes about a microsecond.
const CHUNK_BYTES: usize = 2048;

/// Returns the functions that this processor can run. There is no other way to reach them.
pub fn offered() -> Instructions {
    let features = __cpuid(1).ecx;
    let [has_pclmul, has_ssse3, has_sse42, has_aes] =
        [1, 9, 20, 25].map(|bit| features >> bit & 1 == 1);
    let has_sha = __cpuid(0).eax >= 7 && __cpuid_count(7, 0).ebx >> 29 & 1 == 1;
    Instructions {
        aes: has_aes.then_some(aes),
        ghash: (has_pclmul && has_ssse3).then_some(ghash),
        sha256: (has_sha && has_ssse3).then_some(sha256),
        crc32c: has_sse42.then_some(crc32c),
    }
}

/// Like `asm!`, for code that uses `xmm0` to `xmm10`. Every core enables SSE when it starts.
macro_rules! vector_asm {
    ($($line:expr),+; $($operands:tt)+) => {{
        let mut saved = MaybeUninit::<[u128; 11]>::uninit();
        without_interrupts(|| asm!(
            r".irp n, 0,1,2,3,4,5,6,7,8,9,10; movdqu [{saved} + 16 * \n], xmm\n; .endr",
            $($line,)+
            r".irp n, 0,1,2,3,4,5,6,7,8,9,10; movdqu xmm\n, [{saved} + 16 * \n]; .endr",
            saved = in(reg) saved.as_mut_ptr(),
            $($operands)+
            options(nostack),
        ))
    }};
}

/// The loop that passes groups of `$count` blocks through all rounds, side by side in the registers `$lanes`.
#[rustfmt::skip]
macro_rules! aes_loop {
    ($count:literal, $lanes:literal, $round:literal, $convert_key:literal) => {
        concat!("
            jmp 4f
        2:  movdqu xmm8, [{first}]
            .irp n, ", $lanes, r"; movdqu xmm\n, [{data} + 16 * \n]; pxor xmm\n, xmm8; .endr
            lea {key}, [{first} + {step}]
        3:  movdqu xmm8, [{key}]
            ", $convert_key, "
            .irp n, ", $lanes, "; ", $round, r" xmm\n, xmm8; .endr
            add {key}, {step}
            cmp {key}, {last}
            jne 3b
            movdqu xmm8, [{last}]
            .irp n, ", $lanes, "; ", $round, r"last xmm\n, xmm8; movdqu [{data} + 16 * \n], xmm\n; .endr
            add {data}, 16 * ", $count, "
            sub {blocks}, ", $count, "
        4:  cmp {blocks}, ", $count, "
            jae 2b"
        )
    };
}

fn aes(round_keys: &[Block], direction: Direction, blocks: &mut [Block]) {
    invariant!(round_keys.len() > 2, "too few round keys");

    let lowest = round_keys.as_ptr();
    let highest = lowest.wrapping_add(round_keys.len() - 1);
    for chunk in blocks.chunks_mut(CHUNK_BYTES / size_of::<Block>()) {
        macro_rules! run {
            ($round:literal, $convert_key:literal, $first:expr, $last:expr, $step:expr) => {
                vector_asm!(
                    aes_loop!(8, "0,1,2,3,4,5,6,7", $round, $convert_key),
                    aes_loop!(1, "0", $round, $convert_key);
                    first = in(reg) $first,
                    last = in(reg) $last,
                    step = in(reg) $step,
                    key = out(reg) _,
                    data = inout(reg) chunk.as_mut_ptr() => _,
                    blocks = inout(reg) chunk.len() => _,
                )
            };
        }

        // SAFETY: `offered` has found AES-NI. The code reads the round keys from one end to the other, with at least
        // one in between, and writes only `chunk`.
        unsafe {
            match direction {
                Direction::Encrypt => run!("aesenc", "", lowest, highest, 16_isize),
                // The equivalent inverse cipher (FIPS 197, 5.3.5).
                Direction::Decrypt => {
                    run!("aesdec", "aesimc xmm8, xmm8", highest, lowest, -16_isize)
                }
            }
        }
    }
}

/// Multiplies a group of blocks by falling powers of the key, so that only their sum has to be reduced.
fn ghash(key: &GhashKey, state: &mut u128, blocks: &[Block]) {
    const REVERSE_BYTES: u128 = 0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f;
    /// The terms x^127 + x^126 + x^121 of POLYVAL's polynomial, divided by x^64.
    const POLYNOMIAL: u64 = 0xc2 << 56;

    for chunk in blocks.chunks(CHUNK_BYTES / size_of::<Block>()) {
        // SAFETY: `offered` has found PCLMULQDQ and SSSE3. `chunk` is not empty, and no group is longer than its rest
        // or than `key`. The code writes only `state`.
        unsafe {
            vector_asm!(
                "movdqu xmm0, [{state}]",
                "movdqu xmm7, [{reverse}]",
                "movq xmm8, {polynomial}",
                "2: mov {group}, {key_bytes}",
                "cmp {group}, {bytes}",
                "cmova {group}, {bytes}",
                "sub {bytes}, {group}",
                // The low, middle and high part of the sum. The state is added to the group's first block.
                "pxor xmm1, xmm1; pxor xmm2, xmm2; pxor xmm3, xmm3",
                "3: movdqu xmm4, [{data}]",
                "pshufb xmm4, xmm7",
                "pxor xmm4, xmm0; pxor xmm0, xmm0",
                "movdqu xmm5, [{key} + {group} - 16]",
                "movdqa xmm6, xmm4; pclmulqdq xmm6, xmm5, 0x00; pxor xmm1, xmm6",
                "movdqa xmm6, xmm4; pclmulqdq xmm6, xmm5, 0x01; pxor xmm2, xmm6",
                "movdqa xmm6, xmm4; pclmulqdq xmm6, xmm5, 0x10; pxor xmm2, xmm6",
                "pclmulqdq xmm4, xmm5, 0x11; pxor xmm3, xmm4",
                "add {data}, 16",
                "sub {group}, 16",
                "jnz 3b",
                // Montgomery reduction folds the low part into the middle one, and that into the high one.
                "pshufd xmm0, xmm1, 0x4e; pclmulqdq xmm1, xmm8, 0; pxor xmm2, xmm0; pxor xmm2, xmm1",
                "pshufd xmm0, xmm2, 0x4e; pclmulqdq xmm2, xmm8, 0; pxor xmm0, xmm3; pxor xmm0, xmm2",
                "test {bytes}, {bytes}",
                "jnz 2b",
                "movdqu [{state}], xmm0";
                state = in(reg) &raw mut *state,
                reverse = in(reg) &REVERSE_BYTES,
                polynomial = in(reg) POLYNOMIAL,
                key = in(reg) key.as_ptr(),
                key_bytes = const size_of::<GhashKey>(),
                group = out(reg) _,
                data = inout(reg) chunk.as_ptr() => _,
                bytes = inout(reg) size_of_val(chunk) => _,
            );
        }
    }
}

/// FIPS 180-4, 4.2.2.
static SHA256_ROUND_CONSTANTS: [u32; 64] = [
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
];

fn sha256(state: &mut [u32; 8], blocks: &[[u8; 64]]) {
    const SWAP_BYTES: u128 = 0x0c0d_0e0f_0809_0a0b_0405_0607_0001_0203;

    let [a, b, c, d, e, f, g, h] = *state;
    // The order that `sha256rnds2` expects.
    let mut words = [f, e, b, a, h, g, d, c];

    for chunk in blocks.chunks(CHUNK_BYTES / 64) {
        // SAFETY: `offered` has found SHA-NI and SSSE3. The code reads constants and `chunk`, which is not empty, and
        // writes only `words`.
        unsafe {
            vector_asm!(
                "movdqu xmm5, [{words}]; movdqu xmm6, [{words} + 16]",
                "movdqu xmm8, [{swap}]",
                "2: movdqa xmm9, xmm5; movdqa xmm10, xmm6",
                // `xmm1` to `xmm4` hold the next 16 words of the message schedule. Each step does four rounds.
                r".irp n, 1,2,3,4; movdqu xmm\n, [{data} + 16 * \n - 16]; pshufb xmm\n, xmm8; .endr",
                ".irp step, 0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15",
                r"movdqu xmm0, [{constants} + 16 * \step]",
                "paddd xmm0, xmm1; sha256rnds2 xmm6, xmm5",
                "punpckhqdq xmm0, xmm0; sha256rnds2 xmm5, xmm6",
                r".if \step < 12",
                "sha256msg1 xmm1, xmm2",
                "movdqa xmm7, xmm4; palignr xmm7, xmm3, 4; paddd xmm7, xmm1",
                "sha256msg2 xmm7, xmm4",
                ".endif",
                "movdqa xmm1, xmm2; movdqa xmm2, xmm3; movdqa xmm3, xmm4; movdqa xmm4, xmm7",
                ".endr",
                "paddd xmm5, xmm9; paddd xmm6, xmm10",
                "add {data}, 64",
                "dec {blocks}",
                "jnz 2b",
                "movdqu [{words}], xmm5; movdqu [{words} + 16], xmm6";
                words = in(reg) words.as_mut_ptr(),
                swap = in(reg) &SWAP_BYTES,
                constants = in(reg) SHA256_ROUND_CONSTANTS.as_ptr(),
                data = inout(reg) chunk.as_ptr() => _,
                blocks = inout(reg) chunk.len() => _,
            );
        }
    }

    let [f, e, b, a, h, g, d, c] = words;
    *state = [a, b, c, d, e, f, g, h];
}

fn crc32c(value: u32, words: &[[u8; 8]]) -> u32 {
    let mut value = u64::from(value);
    for word in words.iter().copied().map(u64::from_le_bytes) {
        // SAFETY: `offered` has found SSE 4.2. The instruction uses only general registers.
        unsafe {
            asm!("crc32 {}, {}", inout(reg) value, in(reg) word, options(pure, nomem, nostack))
        };
    }
    value as u32
}

#[cfg(test)]
mod tests;
