//! Examples of RFC 9001, and hooks for other tests.

use super::buffers::RangeSet;
use super::wire::{QuicHeader, QuicRead, QuicReader, UnmaskedPacket};
use super::*;
use rayos_base::prng::Prng;
use rayos_tls::quic::KeyPair;

impl Quic {
    pub fn set_packets_per_key(&mut self, count: u64) {
        self.shared.packets_per_key = count;
    }
}

pub(crate) fn hex(text: &str) -> Vec<u8> {
    let pairs = (0..text.len()).step_by(2);
    pairs
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

#[test]
fn decrypts_the_server_initial_of_the_rfc() {
    let mut packet = hex(
        "cf000000010008f067a5502a4262b5004075c0d95a482cd0991cd25b0aac406a5816b6394100f37a1c69797554780bb38cc5a99f5ede4cf7\
         3c3ec2493a1839b3dbcba3f6ea46c5b7684df3548e7ddeb9c3bf9c73cc3f3bded74b562bfb19fb84022f8ef4cdd93795d77d06edbb7aaf2f\
         58891850abbdca3d20398c276456cbc42158407dd074ee",
    );
    let keys = KeyPair::initial(&hex("8394c8f03e515708"), true).remote;
    let header = QuicHeader::parse(&packet).unwrap();
    assert_eq!(
        (header.source, header.length),
        (&hex("f067a5502a4262b5")[..], 135)
    );
    let number_at = header.number_at;
    let packet = UnmaskedPacket::new(&mut packet, number_at, &keys.header, 0).unwrap();
    assert_eq!(packet.number, 1);
    let payload = packet.open(&keys.packet).unwrap();
    assert!(
        payload.len() == 99 && payload.starts_with(&hex("02000000000600405a020000560303eefce7f7"))
    );
}

#[test]
fn varints_match_the_rfc_examples() {
    for (text, number) in [
        ("c2197c5eff14e88c", 151_288_809_941_952_652),
        ("9d7f3e7d", 494_878_333),
        ("7bbd", 15_293),
        ("25", 37),
    ] {
        let mut out = Vec::new();
        wire::put_varints(&mut out, &[number]);
        assert_eq!(
            (QuicReader::over(&hex(text)).varint().ok(), out),
            (Some(number), hex(text))
        );
    }
}

#[test]
fn range_set_matches_a_plain_set() {
    let mut prng = Prng::new(1);
    let mut ranges = RangeSet::default();
    let mut plain = [false; 80];
    for _ in 0..5000 {
        let start = prng.below(70);
        let is_added = prng.one_in(2);
        let range = start..start + prng.below(10);
        plain[range.start as usize..range.end as usize].fill(is_added);
        if is_added {
            ranges.insert(range);
        } else {
            ranges.remove(range);
        }
        assert_eq!(core::array::from_fn(|it| ranges.contains(it as u64)), plain);
        assert!(ranges.0.windows(2).all(|pair| pair[0].end < pair[1].start));
    }
}

#[test]
fn parameters_that_break_the_rules_are_refused() {
    assert!(
        TransportParameters::parse(&hex("1b03aabbcc010105"), false)
            .is_some_and(|it| it.idle_ms == 5)
    );
    for text in [
        "010105010105",
        "0000",
        "030244af",
        "0a0115",
        "0e0101",
        "01020500",
        "0808d000000000000001",
        "04",
    ] {
        assert_eq!(
            TransportParameters::parse(&hex(text), false),
            None,
            "{text}"
        );
    }
}
