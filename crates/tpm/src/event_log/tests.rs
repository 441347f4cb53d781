//! The event log follows the TCG format, and every change to it is detected.

use super::format::{self, EV_ACTION, EV_IPL, EV_NO_ACTION, EV_SEPARATOR, EventLogError, LogBanks};
use super::{EventLog, EventLogMismatch, FirmwareLogError, PcrBank, verify};
use crate::limits::PCRS_SHOWN;
use rayos_base::digest::{Digest, sha256};
use rayos_base::hash::HashAlgorithm;
use rayos_base::prng::Prng;
use std::vec::Vec;

/// A firmware log with SHA-1 and SHA-256 banks.
fn firmware_log() -> Vec<u8> {
    let algorithms = [HashAlgorithm::Sha1, HashAlgorithm::Sha256];
    let banks = LogBanks::from_algorithms(&algorithms);
    let mut bytes = Vec::new();
    let put = &mut |part: &[u8]| bytes.extend_from_slice(part);
    format::emit_header(&algorithms, put);
    format::emit_event(0, EV_NO_ACTION, b"StartupLocality\0\x03", &banks, put);
    format::emit_event(0, EV_ACTION, b"a firmware", &banks, put);
    for pcr in 0..8 {
        format::emit_event(pcr, EV_SEPARATOR, &[0; 4], &banks, put);
    }
    bytes
}

fn filled() -> EventLog {
    let mut log = EventLog::new(0);
    assert_eq!(log.adopt_firmware_log(&firmware_log()), Ok(10));
    for (pcr, text) in [
        (4, "rayos command-line"),
        (8, "rayos kernel-code"),
        (9, "rayos ramdisk none"),
    ] {
        log.push(pcr, EV_IPL, text.as_bytes());
    }
    log
}

fn live(log: &EventLog) -> [Digest; PCRS_SHOWN] {
    log.expected_pcrs().first_pcrs()
}

#[test]
fn the_header_matches_the_profile() {
    let log = EventLog::new(0);
    let head = [
        &[0u8; 4][..],
        &[3, 0, 0, 0],
        &[0; 20],
        &[33, 0, 0, 0],
        b"Spec ID Event03\0",
        &[0, 0, 0, 0, 0, 2, 0, 2],
        &[1, 0, 0, 0, 0x0b, 0, 32, 0, 0],
    ]
    .concat();
    assert_eq!(log.as_bytes(), head);
}

#[test]
fn an_event_is_written_and_read_as_the_profile_says() {
    let mut log = EventLog::new(0);
    let begin = log.as_bytes().len();
    log.push(8, EV_IPL, b"abc");
    let event = [
        &[8u8, 0, 0, 0, 0x0d, 0, 0, 0, 1, 0, 0, 0, 0x0b, 0][..],
        &sha256(&[b"abc"]),
        &[3, 0, 0, 0, b'a', b'b', b'c'],
    ]
    .concat();
    assert_eq!(&log.as_bytes()[begin..], event);
    let read = log.events().next().unwrap();
    assert_eq!((read.pcr, read.kind, read.text()), (8, EV_IPL, Some("abc")));
    let digest = read.digest(log.banks(), HashAlgorithm::Sha256);
    assert_eq!(digest, Some(&sha256(&[b"abc"])[..]));
    assert_eq!(read.digest(log.banks(), HashAlgorithm::Sha1), None);
}

#[test]
fn registers_depend_on_order_and_number_of_extensions() {
    let extended = |digests: &[&[u8]]| {
        let mut bank = PcrBank::new();
        digests
            .iter()
            .for_each(|digest| bank.extend(8, &sha256(&[digest])));
        *bank.get(8).unwrap()
    };
    let both = sha256(&[&sha256(&[&[0; 32], &sha256(&[b"a"])]), &sha256(&[b"b"])]);
    assert_eq!(extended(&[b"a", b"b"]), both);
    assert_ne!(extended(&[b"b", b"a"]), both);
    assert_ne!(extended(&[b"a", b"a"]), [0; 32]);
}

#[test]
fn a_firmware_log_is_continued_in_all_its_banks() {
    let log = filled();
    assert_eq!((log.firmware_event_count(), log.len()), (10, 13));
    assert!(log.as_bytes().starts_with(&firmware_log()));
    let last = log.events().last().unwrap();
    for bank in [HashAlgorithm::Sha1, HashAlgorithm::Sha256] {
        let digest = bank.hash(&[b"rayos ramdisk none"]);
        assert_eq!(last.digest(log.banks(), bank), Some(digest.as_bytes()));
    }
    // The TPM was started from another locality, so PCR 0 did not start at zero.
    let mut bank = PcrBank::new();
    bank.extend(0, &sha256(&[b"a firmware"]));
    bank.extend(0, &sha256(&[&[0; 4]]));
    assert_ne!(log.expected_pcrs().get(0), bank.get(0));
    assert_eq!(verify(&log, &live(&log)), Ok(()));
}

#[test]
fn an_invalid_log_is_rejected_and_the_old_one_remains() {
    let mut log = filled();
    let before = log.as_bytes().to_vec();

    let whole = firmware_log();
    let mut legacy = whole.clone();
    legacy[4] = 8;
    let sm3 = |bytes: &mut Vec<u8>, at: usize| bytes[at] = 0x12;
    let mut strange = whole.clone();
    sm3(&mut strange, 32 + 28);

    for (bytes, error) in [
        (
            &whole[..whole.len() - 1],
            FirmwareLogError::Damaged(EventLogError::Truncated),
        ),
        (&[][..], FirmwareLogError::Damaged(EventLogError::Truncated)),
        (
            &legacy,
            FirmwareLogError::Damaged(EventLogError::NotCryptoAgile),
        ),
        (&strange, FirmwareLogError::UnknownBank),
    ] {
        assert_eq!(log.adopt_firmware_log(bytes), Err(error));
    }

    // The header claims 20-byte SHA-256 digests, which would make all later events unparsable.
    let mut short_digests = EventLog::new(0).as_bytes().to_vec();
    short_digests[32 + 30] = 20;
    let wrong = FirmwareLogError::Damaged(EventLogError::WrongBanks);
    assert_eq!(log.adopt_firmware_log(&short_digests), Err(wrong));

    for (banks, error) in [
        (&[HashAlgorithm::Sha1][..], FirmwareLogError::NoSha256),
        (&[], wrong),
    ] {
        let mut header = EventLog::new(0);
        header.reset(banks);
        assert_eq!(log.adopt_firmware_log(header.as_bytes()), Err(error));
    }

    assert_eq!(log.as_bytes(), before);
}

#[test]
fn anchors_leave_half_of_the_log_to_launches() {
    let mut log = EventLog::new(16 << 20);
    for (pcr, kib) in [(12, 512), (11, 1023)] {
        while log.reserve(pcr, 100, 1).is_ok() {
            log.push(pcr, EV_IPL, &[b'a'; 100]);
        }
        assert_eq!(log.as_bytes().len() >> 10, kib);
    }
    assert_eq!(log.refused_count(), 2);
}

#[test]
fn every_changed_byte_of_an_event_is_found_at_that_event() {
    let whole = filled();
    let offset = |raw: &[u8]| raw.as_ptr().addr() - whole.as_bytes().as_ptr().addr();
    let begin: Vec<_> = whole.events().map(|it| offset(it.raw)).collect();
    let registers = live(&whole);
    for at in begin[0]..whole.as_bytes().len() {
        let changed = begin.iter().rposition(|start| *start <= at).unwrap();
        let mut log = filled();
        log.bytes_mut()[at] ^= 1;
        let mismatch = verify(&log, &registers).unwrap_err();
        assert_eq!(mismatch.event(), Some(changed), "byte {at}: {mismatch:?}");
    }
}

#[test]
fn an_unlogged_extend_is_reported_with_its_pcr() {
    let log = filled();
    let mut registers = live(&log);
    registers[8] = sha256(&[b"something"]);
    let foreign = |pcr, after| Err(EventLogMismatch::ForeignExtend { pcr, after });
    assert_eq!(verify(&log, &registers), foreign(8, Some(11)));
    let mut registers = live(&log);
    registers[15] = sha256(&[b"something"]);
    assert_eq!(verify(&log, &registers), foreign(15, None));
}

#[test]
fn a_lost_or_doubled_end_is_found() {
    let whole = filled();
    let registers = live(&whole);
    let last = whole.events().last().unwrap().raw;
    let mut lost = filled();
    let length = lost.as_bytes().len() - last.len();
    lost.bytes_mut().truncate(length);
    let lengths = |read| Err(EventLogMismatch::WrongLength { logged: 13, read });
    assert_eq!(verify(&lost, &registers), lengths(12));
    let mut doubled = filled();
    doubled.bytes_mut().extend_from_slice(last);
    assert_eq!(verify(&doubled, &registers), lengths(14));
}

#[test]
fn ten_thousand_damaged_logs_are_read_to_their_end() {
    let whole = filled();
    let registers = live(&whole);
    let mut prng = Prng::new(11);
    let mut refused = 0;
    let mut adopted = 0;
    let mut found = 0;
    for _ in 0..10_000 {
        let mut bytes = whole.as_bytes().to_vec();
        damage(&mut bytes, &mut prng);
        let mut log = EventLog::new(0);
        match log.adopt_firmware_log(&bytes) {
            Ok(events) => {
                adopted += 1;
                assert_eq!(log.events().count(), events);
                log.push(8, EV_IPL, b"rayos behind it");
                assert_eq!(verify(&log, &live(&log)), Ok(()));
            }
            Err(_) => refused += 1,
        }
        let mut log = filled();
        *log.bytes_mut() = bytes;
        found += u32::from(verify(&log, &registers).is_err());
    }
    std::println!("{refused} refused, {adopted} gone on with, {found} found out");
    assert!(refused > 1_000 && adopted > 1_000 && found > 5_000);
}

/// Randomly changes, truncates, removes or duplicates bytes.
fn damage(bytes: &mut Vec<u8>, prng: &mut Prng) {
    for _ in 0..1 + prng.below(4) {
        if bytes.is_empty() {
            return;
        }
        let at = prng.below(bytes.len() as u64) as usize;
        match prng.below(6) {
            0 => bytes[at] = prng.next_u64() as u8,
            1 => bytes[at] ^= 1 << prng.below(8),
            2 => bytes.truncate(at),
            3 => drop(bytes.drain(at..(at + prng.below(40) as usize).min(bytes.len()))),
            4 => {
                let end = (at + prng.below(200) as usize).min(bytes.len());
                let copy = bytes[at..end].to_vec();
                bytes.splice(at..at, copy);
            }
            _ => {
                let end = (at + 4).min(bytes.len());
                bytes[at..end].fill(0xff);
            }
        }
    }
}
