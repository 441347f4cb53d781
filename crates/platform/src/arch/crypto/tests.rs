//! Compares the instructions that the host has with independent crates.

use super::*;
use aes_gcm::aes::cipher::BlockCipherDecrypt;
use rayos_base::acceleration::{self, Outcome};
use rayos_base::aes::Aes256;
use rayos_base::gcm::aead::{AeadInOut, KeyInit};
use rayos_base::gcm::{Aes128Gcm, Aes256Gcm};
use rayos_base::time::Instant;
use rayos_base::{crc32c, digest};
use sha2::{Digest, Sha256};

fn check_gcm<Own: AeadInOut + KeyInit, Other: AeadInOut + KeyInit>(
    key: &[u8],
    associated: &[u8],
    text: &[u8],
) {
    let own = Own::new_from_slice(key).unwrap();
    let other = Other::new_from_slice(key).unwrap();
    let nonce = key[1..13].try_into().unwrap();
    let other_nonce = key[1..13].try_into().unwrap();
    let mut sealed = text.to_vec();
    let mut expected = text.to_vec();
    let tag = own.encrypt_inout_detached(nonce, associated, sealed.as_mut_slice().into());
    let other_tag =
        other.encrypt_inout_detached(other_nonce, associated, expected.as_mut_slice().into());
    let tag = tag.unwrap();
    assert_eq!((&sealed, &tag[..]), (&expected, &other_tag.unwrap()[..]));
    let mut forged = tag.clone();
    forged[text.len() % 16] ^= 1;
    for (tag, is_authentic, result) in [(forged, false, &expected[..]), (tag, true, text)] {
        let opened =
            own.decrypt_inout_detached(nonce, associated, sealed.as_mut_slice().into(), &tag);
        assert_eq!((opened.is_ok(), &sealed[..]), (is_authentic, result));
    }
}

fn check_many_lengths() {
    let bytes = Vec::from_iter((0..200).flat_map(|it| Sha256::digest([it])));
    let castagnoli = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
    for length in (0..300).chain((1..6).flat_map(|it| it * 1024 - 1..it * 1024 + 2)) {
        let (associated, rest) = bytes.split_at(length % 37);
        let text = &rest[..length];
        let key = &rest[length..][..32];
        let (front, back) = text.split_at(length / 3);
        assert_eq!(digest::sha256(&[front, back]), Sha256::digest(text).0);
        assert_eq!(
            crc32c::extend(crc32c::crc32c(front), back),
            castagnoli.checksum(text)
        );
        check_gcm::<Aes128Gcm, aes_gcm::Aes128Gcm>(&key[..16], associated, text);
        check_gcm::<Aes256Gcm, aes_gcm::Aes256Gcm>(key, associated, text);
        let key = key.try_into().unwrap();
        let mut own = text.to_vec();
        let mut other = text.to_vec();
        Aes256::new(key).apply(Direction::Decrypt, own.as_chunks_mut().0);
        aes_gcm::aes::Aes256::new(key)
            .decrypt_blocks(aes_gcm::aes::Block::slice_as_chunks_mut(&mut other).0);
        assert_eq!(own, other);
    }
}

#[test]
fn answers_are_right_before_and_after_the_switch_to_instructions() {
    check_many_lengths();
    let early_key = Aes256::new(&[7; 32].into());
    let expected = early_key.encrypt_block([9; 16]);
    // By a clock that stands still, no instruction is slower.
    acceleration::choose(offered(), &|| Instant::ZERO);
    let detected = [
        is_x86_feature_detected!("aes"),
        is_x86_feature_detected!("pclmulqdq"),
        is_x86_feature_detected!("sha"),
        is_x86_feature_detected!("sse4.2"),
    ];
    let comparisons = acceleration::measurements().unwrap().comparisons.each_ref();
    assert_eq!(comparisons.map(|it| it.outcome == Outcome::Used), detected);
    assert_eq!(early_key.encrypt_block([9; 16]), expected);
    check_many_lengths();
}
