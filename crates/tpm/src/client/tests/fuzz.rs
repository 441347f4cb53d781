//! Fuzzes the client with ten thousand corrupted responses.

use super::canned::ReplayPort;
use super::*;
use rayos_base::prng::Prng;
use std::boxed::Box;

const SEEDS: u64 = 10_000;
/// The time limits of the startup and a job, plus the grace period.
const TIMEOUT: Duration = Duration::from_secs(400);

/// Applies one random corruption to a response.
fn mutate(prng: &mut Prng, mut response: Vec<u8>) -> Vec<u8> {
    let below = |prng: &mut Prng, length: usize| prng.below(length.max(1) as u64) as usize;
    match prng.below(8) {
        0 => response.truncate(below(prng, response.len())),
        1 => {
            let more = below(prng, 40);
            response.extend(core::iter::repeat_n(prng.next_u64() as u8, more));
        }
        // Resized, with a matching length field.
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
    let (mut good, mut bad) = (0, 0);
    for seed in 0..SEEDS {
        let mut prng = Prng::new(seed);
        let job = jobs[seed as usize % jobs.len()].clone();
        let rate = 1 + prng.below(12);
        let mut port_prng = prng.clone();
        let mut port = ReplayPort::changed(Box::new(|_, response| match port_prng.one_in(rate) {
            true if port_prng.one_in(10) => Err(TpmFault::TooShort { bytes: 3 }),
            true => Ok(mutate(&mut port_prng, response)),
            false => Ok(response),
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
    // Both must happen often, or the test proves nothing.
    assert!(good > 1000 && bad > 1000, "{good} good, {bad} bad");
}
