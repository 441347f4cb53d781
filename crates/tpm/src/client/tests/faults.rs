//! Tests the client against a misbehaving TPM.

use super::ReplayPort;
use super::*;
use crate::client::RETRIES_MAX;
use crate::codec::codes::{CommandCode as Code, ResponseCode};
use crate::codec::pcr::Bank;
use rayos_base::prng::Prng;
use std::boxed::Box;
use std::cell::Cell;
use std::format;

const SEEDS: u64 = 10_000;
/// Enough time for the startup, one job and the grace period.
const TIMEOUT: Duration = Duration::from_secs(400);

fn is(command: &[u8], code: Code) -> bool {
    command[6..10] == code.number().to_be_bytes()
}

fn error_response(code: u32) -> Vec<u8> {
    let mut bytes = std::vec![0x80, 1, 0, 0, 0, 10];
    bytes.extend(code.to_be_bytes());
    bytes
}

/// A port that fails commands of this kind with `code`.
fn failing_port<'a>(kind: Code, code: u32) -> ReplayPort<'a> {
    ReplayPort::changed(Box::new(move |command, response| {
        Ok(if is(command, kind) {
            error_response(code)
        } else {
            response
        })
    }))
}

fn healthy_port<'a>() -> ReplayPort<'a> {
    ReplayPort::changed(Box::new(|_, response| Ok(response)))
}

fn store() -> TpmJob {
    TpmJob::NvStore {
        index: INDEX,
        owner: Secret::parse_external("hunter2").ok(),
        data: [0x5a; TPM_NV_BYTES],
    }
}

#[test]
fn without_a_tpm_every_job_fails() {
    let mut client = TpmClient::new(SEED);
    let ids = [TpmJob::ReadPcrs, TpmJob::ReadPcrs].map(|job| client.submit(job).unwrap());
    assert!(client.take_result().is_none(), "nobody has looked yet");
    client.step(Instant::ZERO, None);
    for id in ids {
        assert_eq!(client.take_result(), Some((id, Err(TpmError::Absent))));
    }
    assert!(client.take_result().is_none());
    assert_eq!(client.next_deadline(Instant::ZERO), None);
}

#[test]
fn removing_the_tpm_fails_pending_jobs() {
    let mut client = TpmClient::new(SEED);
    let mut port = healthy_port();
    assert!(job_result(&mut client, &mut port, TpmJob::ReadPcrs).is_ok());
    let ids = [TpmJob::ReadPcrs, TpmJob::ReadPcrs].map(|job| client.submit(job).unwrap());
    client.step(Instant::ZERO, Some(&mut port));
    client.step(Instant::ZERO, None);
    let gone = Err(TpmError::Fault(TpmFault::Gone));
    assert_eq!(client.take_result(), Some((ids[0], gone)));
    assert_eq!(client.take_result(), Some((ids[1], Err(TpmError::Absent))));
    assert_eq!(client.state, TpmClientState::Absent);
}

#[test]
fn a_job_too_many_is_refused_and_counted() {
    let mut client = TpmClient::new(SEED);
    for _ in 0..TPM_JOBS_MAX {
        client.submit(TpmJob::ReadPcrs).unwrap();
    }
    assert_eq!(client.submit(TpmJob::ReadPcrs), Err(Full));
    let usage = client.usage();
    assert_eq!(
        (usage.used, usage.refused),
        (Some(TPM_JOBS_MAX as u64), Some(1))
    );
}

#[test]
fn a_tpm_started_by_firmware_is_accepted() {
    let mut client = TpmClient::new(SEED);
    let mut port = failing_port(Code::Startup, 0x100);
    assert!(job_result(&mut client, &mut port, TpmJob::ReadPcrs).is_ok());
}

#[test]
fn an_endorsement_auth_failure_does_not_blame_the_owner_secret() {
    let mut port = failing_port(Code::CreatePrimary, 0x9a2);
    let mut client = TpmClient::new(SEED);
    let refused = job_result(&mut client, &mut port, quote(b"n")).unwrap_err();
    let message = format!("{refused}");
    assert!(message.contains("endorsement") && !message.contains("owner"));
}

#[test]
fn a_running_self_test_is_not_restarted() {
    let mut client = TpmClient::new(SEED);
    let mut port = failing_port(Code::SelfTest, 0x90a);
    assert!(job_result(&mut client, &mut port, TpmJob::ReadPcrs).is_ok());
    assert_eq!(client.counters.retries, 0);
}

#[test]
fn retries_of_a_busy_tpm_are_bounded() {
    for code in [0x922, 0x908, 0x90a, 0x920] {
        let times = Cell::new(0);
        let mut port = ReplayPort::changed(Box::new(|command, response| {
            let is_busy = is(command, Code::PcrRead) && times.replace(times.get() + 1) % 3 != 2;
            Ok(if is_busy {
                error_response(code)
            } else {
                response
            })
        }));
        let mut client = TpmClient::new(SEED);
        assert!(
            job_result(&mut client, &mut port, TpmJob::ReadPcrs).is_ok(),
            "{code:#x}"
        );
        let mut client = TpmClient::new(SEED);
        let mut port = failing_port(Code::PcrRead, code);
        let command = Code::PcrRead;
        let code = ResponseCode(code);
        let refused = job_result(&mut client, &mut port, TpmJob::ReadPcrs);
        assert_eq!(refused, Err(TpmError::Refused { command, code }));
        assert_eq!(client.counters.retries, u64::from(RETRIES_MAX));
        assert_eq!(client.state, TpmClientState::Ready);
    }
}

#[test]
fn a_failed_start_is_retried_and_then_fails_every_job() {
    let failing = Cell::new(true);
    let mut port = ReplayPort::changed(Box::new(|_, response| {
        if failing.get() {
            Err(TpmFault::Aborted)
        } else {
            Ok(response)
        }
    }));
    let mut client = TpmClient::new(SEED);
    let failed = run_job(&mut client, &mut port, Instant::ZERO, TpmJob::ReadPcrs);
    assert_eq!(failed.result, Err(TpmError::Fault(TpmFault::Aborted)));
    assert_eq!(
        failed.at,
        Instant::ZERO + START_PAUSE + START_PAUSE + Duration::from_millis(3)
    );
    failing.set(false);
    let again = run_job(
        &mut client,
        &mut port,
        failed.at,
        TpmJob::Random { bytes: 1 },
    );
    assert_eq!(again.result, Err(TpmError::Fault(TpmFault::Aborted)));
}

#[test]
fn a_tpm_in_failure_mode_or_one_that_was_reset_is_used_no_more() {
    for code in [0x101, 0x100] {
        let mut client = TpmClient::new(SEED);
        let mut port = failing_port(Code::PcrRead, code);
        let error = job_result(&mut client, &mut port, TpmJob::ReadPcrs).unwrap_err();
        assert_eq!(client.state, TpmClientState::Failed(error));
        let commands = port.commands.len();
        assert_eq!(
            job_result(&mut client, &mut port, extend(8, b"x")),
            Err(error)
        );
        assert_eq!(port.commands.len(), commands);
    }
}

#[test]
fn the_key_is_flushed_after_a_failed_quote() {
    for kind in [Code::Quote, Code::PcrRead] {
        let mut client = TpmClient::new(SEED);
        let mut port = failing_port(kind, 0x12f);
        assert!(job_result(&mut client, &mut port, quote(b"n")).is_err());
        assert!(is(port.commands.last().unwrap(), Code::FlushContext));
        assert!(port.commands.last().unwrap().ends_with(&[0x80, 0, 0, 0]));
    }
}

#[test]
fn pcrs_that_change_while_they_are_read_are_read_again_but_not_for_ever() {
    // The counter is the first field after the header.
    let counter = Cell::new(0u8);
    let changing = |until: u8| {
        let counter = &counter;
        counter.set(0);
        ReplayPort::changed(Box::new(move |command, mut response: Vec<u8>| {
            if is(command, Code::PcrRead) {
                counter.set(counter.get().saturating_add(1));
                response[13] = counter.get().min(until);
            }
            Ok(response)
        }))
    };
    let mut client = TpmClient::new(SEED);
    assert!(job_result(&mut client, &mut changing(6), TpmJob::ReadPcrs).is_ok());
    let unstable = job_result(&mut client, &mut changing(255), TpmJob::ReadPcrs);
    assert_eq!(unstable, Err(TpmError::PcrsChanged));
    assert_eq!(client.state, TpmClientState::Ready);
}

#[test]
fn a_modified_response_is_detected() {
    for at in [15, 16, 60, 82] {
        let mut port = ReplayPort::strict();
        let mut client = TpmClient::new(SEED);
        let mut jobs = recorded_jobs().into_iter();
        for job in jobs.by_ref().take(7) {
            drop(job_result(&mut client, &mut port, job));
        }
        let mut changed = ReplayPort::changed(Box::new(move |command, mut response: Vec<u8>| {
            if is(command, Code::NvReadPublic) {
                return Ok(error_response(0x18b));
            }
            if is(command, Code::NvDefineSpace) {
                response[at] ^= 1;
            }
            Ok(response)
        }));
        let result = job_result(&mut client, &mut changed, store());
        assert!(
            matches!(result, Err(TpmError::Forged | TpmError::Malformed(_))),
            "{at}: {result:?}"
        );
        let last = changed.commands.last().unwrap();
        assert!(is(last, Code::FlushContext), "the session stays open");
    }
}

#[test]
fn a_foreign_index_is_left_alone() {
    // The attributes follow the header, the length, the index and the hash algorithm.
    let mut port = ReplayPort::changed(Box::new(|command, mut response: Vec<u8>| {
        if is(command, Code::NvReadPublic) {
            response[10 + 2 + 4 + 2 + 3] ^= 4;
        }
        Ok(response)
    }));
    let mut client = TpmClient::new(SEED);
    let foreign = Err(TpmError::Foreign { index: INDEX });
    assert_eq!(job_result(&mut client, &mut port, store()), foreign);
    assert_eq!(
        job_result(&mut client, &mut port, TpmJob::NvLoad { index: INDEX }),
        foreign
    );
}

#[test]
fn a_bank_in_use_must_be_given_a_digest() {
    let mut client = TpmClient::new(SEED);
    let mut port = healthy_port();
    let TpmJob::Extend { pcr, mut digests } = extend(8, b"x") else {
        panic!("another job");
    };
    digests.sha384 = None;
    let refused = job_result(&mut client, &mut port, TpmJob::Extend { pcr, digests });
    assert_eq!(refused, Err(TpmError::NoDigestFor(Bank::Sha384)));
}

#[test]
fn a_job_on_a_silent_port_times_out_at_its_deadline() {
    struct Silent;
    impl TpmPort for Silent {
        fn info(&self) -> TpmInfo {
            healthy_port().info()
        }
        fn send(&mut self, _: Instant, _: &[u8]) -> Result<(), TpmFault> {
            Ok(())
        }
        fn poll(&mut self, _: Instant, _: &mut [u8]) -> Option<Result<usize, TpmFault>> {
            None
        }
        fn next_deadline(&self, _: Instant) -> Option<Instant> {
            None
        }
    }
    let mut client = TpmClient::new(SEED);
    assert!(job_result(&mut client, &mut healthy_port(), TpmJob::ReadPcrs).is_ok());
    let late = run_job(&mut client, &mut Silent, Instant::ZERO, TpmJob::ReadPcrs);
    assert_eq!(late.result, Err(TpmError::TimedOut));
    assert_eq!(late.at, Instant::ZERO + TpmJob::ReadPcrs.duration_max());
    let next = run_job(&mut client, &mut Silent, late.at, TpmJob::ReadPcrs);
    assert_eq!(
        (next.result, next.at),
        (Err(TpmError::TimedOut), late.at + GRACE)
    );
}

#[test]
fn no_secret_is_in_a_command_or_in_what_debug_shows() {
    let mut client = TpmClient::new(SEED);
    let mut port = healthy_port();
    assert!(!std::format!("{:?}", store()).contains("hunter2"));
    drop(job_result(&mut client, &mut port, store()));
    for command in &port.commands {
        assert!(!command.windows(7).any(|part| part == b"hunter2"));
    }
}

#[test]
fn too_many_random_bytes_are_refused() {
    let mut client = TpmClient::new(SEED);
    let mut port = healthy_port();
    let refused = job_result(&mut client, &mut port, TpmJob::Random { bytes: 33 });
    assert_eq!(refused, Err(TpmError::TooManyBytes));
}

/// Applies one random corruption to a response.
fn mutate(prng: &mut Prng, mut response: Vec<u8>) -> Vec<u8> {
    let below = |prng: &mut Prng, length: usize| prng.below(length.max(1) as u64) as usize;
    match prng.below(8) {
        0 => response.truncate(below(prng, response.len())),
        1 => {
            let more = below(prng, 40);
            response.extend(core::iter::repeat_n(prng.next_u64() as u8, more));
        }
        // Resize the response and update its length field to match.
        2 => {
            response.resize(10 + below(prng, response.len() + 20), 0xff);
            let length = (response.len() as u32).to_be_bytes();
            response[2..6].copy_from_slice(&length);
        }
        3 => {
            let tag = [0x8001u16, 0x8002, 0x00c4, 0x8018, prng.next_u64() as u16];
            response[..2].copy_from_slice(&tag[below(prng, 5)].to_be_bytes());
        }
        4 => {
            let code = [
                0x922,
                0x908,
                0x101,
                0x100,
                0x18b,
                0x9a2,
                prng.next_u64() as u32,
            ];
            response[6..10].copy_from_slice(&code[below(prng, 7)].to_be_bytes());
            if prng.one_in(2) {
                response.truncate(10);
                response[2..6].copy_from_slice(&10u32.to_be_bytes());
            }
        }
        5 => {
            let at = below(prng, response.len());
            let field = (prng.next_u64() as u32).to_be_bytes();
            for (byte, value) in response.iter_mut().skip(at).zip(field) {
                *byte = value;
            }
        }
        6 => response.fill(0xff),
        _ => {
            for _ in 0..=prng.below(4) {
                let at = below(prng, response.len());
                response[at] ^= 1 << prng.below(8);
            }
        }
    }
    response
}

#[test]
fn every_job_completes_whatever_the_tpm_responds() {
    let jobs = recorded_jobs();
    let mut good = 0;
    let mut bad = 0;

    for seed in 0..SEEDS {
        let mut prng = Prng::new(seed);
        let job = jobs[seed as usize % jobs.len()].clone();
        let rate = 1 + prng.below(12);
        let mut port_prng = prng.clone();
        let mut port = ReplayPort::changed(Box::new(|_, response| {
            if !port_prng.one_in(rate) {
                Ok(response)
            } else if port_prng.one_in(10) {
                Err(TpmFault::TooShort { bytes: 3 })
            } else {
                Ok(mutate(&mut port_prng, response))
            }
        }));

        let mut client = TpmClient::new(SEED);
        let ended = run_job(&mut client, &mut port, Instant::ZERO, job.clone());
        assert!(ended.at <= Instant::ZERO + TIMEOUT, "seed {seed}");
        match ended.result {
            Ok(_) => good += 1,
            Err(_) => bad += 1,
        }

        // The client is still in a defined state: the next job completes too.
        let next = run_job(&mut client, &mut port, ended.at, job);
        assert!(next.at <= ended.at + TIMEOUT, "seed {seed}");
        let state = client.state;
        assert!(matches!(
            state,
            TpmClientState::Ready | TpmClientState::Failed(_)
        ));
    }

    // Successes and failures must both be frequent, or the test proves nothing.
    assert!(good > 1000 && bad > 1000, "{good} good, {bad} bad");
}
