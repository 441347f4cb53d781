//! The examples of RFC 9001, and handshakes with both sides in memory.

use super::*;
use crate::tests::{DAY, NOW, OURS, node_config};
use crate::{Authority, provider::suites};
use rustls::crypto::tls13::OkmBlock;

fn hex(text: &str) -> Vec<u8> {
    let pairs = (0..text.len()).step_by(2);
    pairs
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

fn mask(keys: &DirectionalKeys, sample: &str) -> Vec<u8> {
    keys.header.mask(&hex(sample).try_into().unwrap()).to_vec()
}

#[test]
fn initial_keys_and_retry_tags_are_those_of_the_standard() {
    let id = hex("8394c8f03e515708");
    let keys = KeyPair::initial(&id, true);
    assert_eq!(
        mask(&keys.local, "d1b1c98dd7689fb8ec11d242b123dc9b"),
        hex("437b9aec36")
    );
    assert_eq!(
        mask(&keys.remote, "2cd0991cd25b0aac406a5816b6394100"),
        hex("2ec0d8356a")
    );
    let tag = retry_tag(&id, &hex("ff000000010008f067a5502a4262b5746f6b656e"));
    assert_eq!(tag[..], hex("04a265ba2eff4d829058fb3f0f2496ba"));
}

#[test]
fn chacha20_and_its_update_are_those_of_the_standard() {
    let keys = |secret| DirectionalKeys::new(&suites::CHACHA20, OkmBlock::new(&hex(secret)));
    let first = keys("9ac312a7f877468ebe69422748ad00a15443f18203a07d6060f688f30f21632b");
    let mut text = [1];
    let tag = first.packet.seal(654_360_564, &hex("4200bff4"), &mut text);
    assert_eq!(
        [&text[..], &tag].concat(),
        hex("655e5cd55c41f69080575d7999c25a5bfb")
    );
    assert_eq!(
        mask(&first, "5e5cd55c41f69080575d7999c25a5bfb"),
        hex("aefefe7d03")
    );
    let second = keys("1223504755036d556342ee9361d253421a826c9ecdf3c7148684b36b714881f9");
    assert_eq!(
        first.packet.next_generation().seal(0, &[], &mut []),
        second.packet.seal(0, &[], &mut [])
    );
}

/// Runs a handshake in which `wire` may alter each flight. Returns whether both sides finished.
fn run_handshake(
    configs: [&Config; 2],
    name: &str,
    mut wire: impl FnMut(&mut Vec<u8>),
) -> Result<bool, Alert> {
    let mut sides = [Some(name.into()), None].map(|name| Handshake::new(name, b"mine".to_vec()));
    let mut flights = sides[0].advance(configs[0], &[])?.outgoing.to_vec();
    let mut keys = Vec::new();
    for side in [1, 0, 1] {
        for mut flight in core::mem::take(&mut flights)
            .into_iter()
            .filter(|it| !it.is_empty())
        {
            wire(&mut flight);
            let progress = sides[side].advance(configs[side], &flight)?;
            flights.extend(progress.outgoing);
            keys.extend(progress.application_keys);
        }
    }
    let is_complete = sides
        .iter()
        .all(|it| it.level() == EncryptionLevel::Application);
    if is_complete {
        let mut tag = keys[0].local.packet.seal(7, b"header", &mut []);
        assert!(keys[1].remote.packet.open(7, b"header", &mut tag).is_some());
    }
    Ok(is_complete)
}

#[test]
fn a_server_needs_the_right_name_time_and_authority() {
    let untrusted = Authority::new(b"stranger").unwrap();
    for (name, authority, issued, expected) in [
        ("10.0.0.1", &*OURS, NOW, Ok(true)),
        ("web.mesh", &OURS, NOW, Ok(true)),
        ("10.0.0.2", &OURS, NOW, Err(TlsError::WrongName)),
        ("node1", &OURS, NOW - 8 * DAY, Err(TlsError::Expired)),
        ("node1", &untrusted, NOW, Err(TlsError::UnknownAuthority)),
    ] {
        let sides = [
            &node_config(&OURS, 1, NOW),
            &node_config(authority, 2, issued),
        ];
        assert_eq!(
            run_handshake(sides, name, |_| {}).map_err(|it| it.1),
            expected,
            "{name}"
        );
    }
}

#[test]
fn a_certificate_without_its_key_proves_nothing() {
    let own = node_config(&OURS, 1, NOW);
    let mut thief = node_config(&OURS, 2, NOW);
    let mut stolen = (*own.identity.chain).clone();
    stolen.key = thief.identity.chain.key.clone();
    thief.resolver = crate::config::CertificateResolver {
        certificates: Vec::new(),
        fallback: stolen.into(),
        authority: OURS.clone(),
        provider: thief.provider.clone(),
        issued: crate::cache::Cache::new(),
    }
    .into();
    assert_eq!(
        run_handshake([&own, &thief], "node1", |_| {}),
        Err(Alert::DECRYPT_ERROR)
    );
}

#[test]
fn no_handshake_with_a_changed_byte_is_completed() {
    let step = if std::env::var_os("RAYOS_LONG").is_some() {
        1
    } else {
        7
    };
    let own = node_config(&OURS, 1, NOW);
    for offset in (0_usize..).step_by(step) {
        let mut passed = 0;
        let mut is_changed = false;
        let result = run_handshake([&own, &own], "node1", |flight| {
            if let Some(byte) = flight.get_mut(offset.wrapping_sub(passed)) {
                *byte ^= 1 << (offset % 8);
                is_changed = true;
            }
            passed += flight.len();
        });
        assert_eq!(result == Ok(true), !is_changed, "{offset}");
        if !is_changed {
            return;
        }
    }
}
