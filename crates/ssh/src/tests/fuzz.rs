//! Malformed and misplaced messages at every stage, correctly encrypted.

use crate::keys::{SIGNATURE_ALGORITHMS, UserKey};
use crate::sftp::Request;
use crate::test_client::{Client, STRICT_KEX, USER_SEED, data, key_share, open, request};
use crate::wire::{Writer, number};
use crate::{ChannelStream, Event};
use fastrand::Rng;

fn rounds(short: u64) -> u64 {
    short
        * if std::env::var_os("RAYOS_LONG").is_some() {
            50
        } else {
            1
        }
}

fn damage(rng: &mut Rng, bytes: &mut Vec<u8>) {
    for _ in 0..rng.usize(1..4) {
        let at = rng.usize(..=bytes.len());
        let end = bytes.len().min(at + 4);
        match rng.u8(..5) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.u8(..)),
            2 => bytes[at..end].fill(0xff),
            3 => bytes[at..end].fill(0),
            _ => bytes
                .iter_mut()
                .skip(at)
                .take(1)
                .for_each(|byte| *byte = rng.u8(..)),
        }
    }
}

fn message(rng: &mut Rng, client: &Client) -> Writer {
    match rng.u8(..14) {
        0 => client.kexinit_message(STRICT_KEX),
        1 => key_share(),
        2 => Writer::new(number::SERVICE_REQUEST).string("ssh-userauth"),
        3 => client.login_request(&USER_SEED, &[9; 32]),
        4 => open("session", rng.u32(..)),
        5 => request("pty-req").string("xterm").u32(rng.u32(..)).u32(24),
        6 => request("window-change").u32(80).u32(rng.u32(..)),
        7 => request("exec").string("status"),
        8 => request("subsystem").string("sftp"),
        9 => data(rng.usize(..2000)),
        10 => Writer::new(number::CHANNEL_WINDOW_ADJUST)
            .u32(0)
            .u32(rng.u32(..)),
        11 => Writer::new(number::GLOBAL_REQUEST)
            .string("tcpip-forward")
            .byte(1),
        12 => Writer::new(rng.u8(90..101)).u32(rng.u32(..2)),
        _ => Writer::new(rng.u8(..)),
    }
}

#[test]
fn no_message_panics_or_bypasses_authentication() {
    for seed in 0..rounds(500) {
        let rng = &mut Rng::with_seed(seed);
        let cipher = (seed / 5) as usize;
        let stage = seed % 5;
        let mut client = match stage {
            0 => Client::silent(cipher),
            1 => Client::after_greeting(cipher),
            2 => Client::after_key_exchange(cipher),
            3 => Client::logged_in(cipher),
            _ => Client::with_shell(cipher, rng.u32(..)),
        };

        // Continuing after errors reaches more states than a real client could.
        for _ in 0..60 {
            let mut message = message(rng, &client);
            if rng.bool() {
                damage(rng, &mut message.0);
            }
            let mut packet = client.seal(&message);
            if stage < 2 && rng.u8(..20) == 0 {
                damage(rng, &mut packet);
            }

            let _ = packet
                .chunks(rng.usize(1..3000))
                .try_for_each(|part| client.feed(part));
            client.server.write(0, ChannelStream::Output, b"answer");
            if rng.u8(..100) == 0 {
                client.server.exit_channel(0, 1);
            }
        }

        let is_harmless = |event: &Event| matches!(event, Event::Refused(_));
        assert!(
            stage > 2 || client.events.iter().all(is_harmless),
            "seed {seed}"
        );
    }
}

#[test]
fn no_key_or_signature_panics_or_is_accepted() {
    let rng = &mut Rng::with_seed(1);
    let point = p256::ecdsa::SigningKey::from_slice(&[5; 32])
        .unwrap()
        .verifying_key()
        .to_sec1_point(false);
    let named = |name| Writer::default().string(name);
    let samples = [
        (named("ssh-ed25519").string([9; 32]), vec![1; 64]),
        (
            named(SIGNATURE_ALGORITHMS[1])
                .string("nistp256")
                .string(point),
            Writer::default().string([1; 32]).string([2; 32]).0,
        ),
        (
            named("ssh-rsa").mpint(&[1, 0, 1]).mpint(&[0xd7; 256]),
            vec![1; 256],
        ),
    ];

    for round in 0..rounds(600) as usize {
        let (blob, signature) = &samples[round % 3];
        let mut parts = [blob.0.clone(), signature.clone()];
        damage(rng, &mut parts[round % 2]);
        if let Ok(Some(key)) = UserKey::parse(&parts[0]) {
            assert_eq!(
                key.verify(SIGNATURE_ALGORITHMS[round % 3], b"message", &parts[1]),
                None
            );
        }
    }
}

#[test]
fn no_request_of_sftp_panics() {
    let rng = &mut Rng::with_seed(2);
    let mut understood = 0;
    for _ in 0..rounds(50_000) {
        let mut packet = Writer::new(rng.u8(..22))
            .u32(1)
            .string("name")
            .u64(1 << 32)
            .string("data")
            .0;
        damage(rng, &mut packet);
        understood += u32::from(matches!(Request::parse(&packet), Some((_, Ok(_)))));
    }
    assert!(understood > 1000);
}
