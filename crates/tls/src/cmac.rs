//! AES-128-CMAC (RFC 4493) of whole blocks, for NTP authentication (RFC 8573).

use rayos_base::aes::Aes128;

/// Computes the CMAC of `blocks`, which must not be empty.
pub fn cmac(key: &[u8; 16], blocks: &[[u8; 16]]) -> [u8; 16] {
    let cipher = Aes128::new(key.into());
    let encrypt = |number: u128| u128::from_be_bytes(cipher.encrypt_block(number.to_be_bytes()));
    let zero = encrypt(0);
    let subkey = (zero << 1) ^ ((zero >> 127) * 0x87);
    let numbers = blocks.iter().map(|it| u128::from_be_bytes(*it));
    let last = numbers.reduce(|sum, next| encrypt(sum) ^ next);
    encrypt(last.unwrap_or(0) ^ subkey).to_be_bytes()
}

#[test]
fn the_example_of_the_standard_gives_its_tag() {
    let key = 0x2b7e_1516_28ae_d2a6_abf7_1588_09cf_4f3c_u128.to_be_bytes();
    let block = 0x6bc1_bee2_2e40_9f96_e93d_7e11_7393_172a_u128.to_be_bytes();
    let tag = u128::from_be_bytes(cmac(&key, &[block]));
    assert_eq!(tag, 0x070a_16b4_6b4d_4144_f79b_dd9d_d04a_287c);
}
