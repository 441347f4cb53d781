//! Tests that random client input and entries are answered or refused.

use super::Rig;
use super::replicas::digests;
use super::snapshots::{restore, snapshot};
use crate::commands::COMMAND_GROUPS;
use rayos_base::prng::Prng;
use rayos_base::seeds::{seeds, short_or_long};
use std::vec::Vec;

const ARGS: [&str; 24] = [
    "",
    "0",
    "1",
    "-1",
    "2",
    "10",
    "-9223372036854775808",
    "9223372036854775807",
    "1.5",
    "inf",
    "-inf",
    "nan",
    "a",
    "b",
    "c",
    "*",
    "(1",
    "[a",
    "+",
    "-",
    "\r\n",
    "\0",
    "NX",
    "count",
];

/// A random, nearly valid request.
fn request(prng: &mut Prng) -> Vec<u8> {
    if prng.one_in(50) {
        let mut noise = std::vec![0; prng.below(60) as usize];
        prng.fill(&mut noise);
        return noise;
    }
    let commands: Vec<_> = COMMAND_GROUPS
        .iter()
        .flat_map(|group| group.commands)
        .collect();
    let command = commands[prng.below(commands.len() as u64) as usize];
    let arity = usize::from(command.arity.unsigned_abs());
    let count = arity
        + if command.arity < 0 {
            prng.below(5) as usize
        } else {
            0
        };
    let mut args = std::vec![command.name.as_bytes()];
    args.resize_with(count, || {
        ARGS[prng.below(ARGS.len() as u64) as usize].as_bytes()
    });
    let mut bytes = crate::resp::encode_request(&args);
    if prng.one_in(20) {
        let at = prng.below(bytes.len() as u64) as usize;
        bytes[at] = prng.below(256) as u8;
    }
    bytes
}

#[test]
fn random_requests_do_not_disturb_other_clients_for_any_seed() {
    for seed in seeds(0..short_or_long(1000, 3000)) {
        let mut prng = Prng::new(seed);
        let (mut rig, steady) = Rig::connected();
        let mut client = rig.connect();
        for _ in 0..40 {
            let bytes = request(&mut prng);
            rig.send(client, &bytes);
            rig.now_ms += prng.below(2000);
            if prng.one_in(10) || rig.sessions[&client].is_closing() {
                rig.disconnect(client);
                client = rig.connect();
            }
            assert_eq!(rig.ask(steady, "PING"), "+PONG", "seed {seed}");
        }
        let bytes = snapshot(&mut rig.state, 500);
        let mut restored = restore(&bytes, 99).unwrap();
        assert!(snapshot(&mut restored, 500) == bytes, "seed {seed}");
        assert_eq!(digests(&restored), digests(&rig.state), "seed {seed}");
    }
}

#[test]
fn damaged_entries_and_backups_cause_no_panic() {
    let (mut rig, client) = Rig::connected();
    let mut prng = Prng::new(1);
    for _ in 0..3000 {
        rig.send(client, &request(&mut prng));
        if rig.sessions[&client].is_closing() {
            rig.disconnect(client);
            break;
        }
    }
    let backup = snapshot(&mut rig.state, 1000);
    for original in rig.log.clone().iter().cycle().take(20_000) {
        let mut entry = original.clone();
        let at = prng.below(entry.len() as u64) as usize;
        entry[at] ^= 1 << prng.below(8);
        entry.truncate(entry.len() - prng.below(2) as usize);
        let _ = rig
            .state
            .apply(&entry, &mut rig.clients, Some(&mut Vec::new()));
    }
    for _ in 0..2000 {
        let mut bytes = backup.clone();
        for _ in 0..1 + prng.below(3) {
            let at = prng.below(bytes.len() as u64) as usize;
            bytes[at] = prng.below(256) as u8;
        }
        let _ = restore(&bytes, 1000);
    }
}

#[test]
fn a_name_whose_hash_overflows_is_an_unknown_command() {
    assert!(
        crate::commands::find_command(&[1, 15, 26, 0, 14, 11, 5, 22, 8, 11, 9, 16, 13, 97])
            .is_none()
    );
}
