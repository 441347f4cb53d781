//! The trailer of `rayos.elf`, by which any loader notices a bad stick.
//!
//! A kernel that is damaged may reset the machine before it can say anything. SHA-256 would slow every emulated boot.

use crate::record;

/// Fletcher's two sums over 64-bit words, and a mark. A stripped kernel consists of whole words.
pub fn trailer(kernel: &[u8]) -> [u8; 24] {
    let mut sum = 0_u64;
    let mut sum_of_sums = 0_u64;
    for word in kernel.as_chunks().0 {
        sum = sum.wrapping_add(u64::from_le_bytes(*word));
        sum_of_sums = sum_of_sums.wrapping_add(sum);
    }
    record(&[&sum.to_le_bytes(), &sum_of_sums.to_le_bytes(), b"RAYOSSUM"])
}

pub(crate) fn is_intact(file: &[u8]) -> bool {
    file.split_last_chunk()
        .is_some_and(|(kernel, found)| *found == trailer(kernel))
}
