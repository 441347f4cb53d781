//! Tests the client with recorded swtpm responses, intact and corrupted.

mod faults;
mod replay;
mod seal;

use super::*;
use crate::codec::pcr::BankDigests;
use crate::codec::tests::goldens::recorded;
use crate::limits::TPM_NV_BYTES;
use rayos_base::time::{Duration, Instant};
use rayos_base::token::Secret;
use rayos_base::tpm::{TpmFault, TpmInfo, TpmPort};
use std::collections::VecDeque;
use std::vec::Vec;

pub(crate) const INDEX: u32 = 0x0180_5250;
/// The seed used for the recording.
pub(crate) const SEED: Digest = [7; 32];

const LATENCY: Duration = Duration::from_millis(1);

/// The jobs of the recording, in order.
pub(crate) fn recorded_jobs() -> Vec<TpmJob> {
    let owner = Secret::parse_external("hunter2").ok();
    let store = |owner: &Option<Secret>, data| TpmJob::NvStore {
        index: INDEX,
        owner: owner.clone(),
        data,
    };
    let mut first = [0x5a; TPM_NV_BYTES];
    first[0] = 1;
    let wrong = Secret::parse_external("wrong").ok();
    std::vec![
        TpmJob::ReadPcrs,
        extend(8, b"abc"),
        extend(8, b"def"),
        TpmJob::Random { bytes: 32 },
        TpmJob::ReadPcrs,
        quote(&[0xaa; 20]),
        TpmJob::NvLoad { index: INDEX },
        store(&owner, first),
        TpmJob::NvLoad { index: INDEX },
        store(&owner, [9; TPM_NV_BYTES]),
        TpmJob::NvLoad { index: INDEX },
        store(&wrong, [1; TPM_NV_BYTES]),
        quote(&[0xbb; 64]),
        extend(30, b""),
    ]
}

pub(crate) fn quote(nonce: &[u8]) -> TpmJob {
    let mut copy = Nonce::new();
    copy.extend_from_slice(nonce).unwrap();
    TpmJob::Quote { nonce: copy }
}

/// Builds an extend job with the digest of `text`, padded or truncated to fit each bank.
pub(crate) fn extend(pcr: u32, text: &[u8]) -> TpmJob {
    let digest = rayos_base::digest::sha256(&[text]);
    let mut longest = [0; 64];
    longest[..32].copy_from_slice(&digest);
    let digests = BankDigests {
        sha1: digest.first_chunk().copied(),
        sha256: Some(digest),
        sha384: longest.first_chunk().copied(),
        sha512: Some(longest),
    };
    TpmJob::Extend { pcr, digests }
}

/// The result and completion time of a job.
pub(crate) struct Completion {
    pub result: Result<TpmOutput, TpmError>,
    pub at: Instant,
}

/// Queues a job and steps the client until the job completes. Panics if the job never completes.
pub(crate) fn run_job(
    client: &mut TpmClient,
    port: &mut dyn TpmPort,
    mut now: Instant,
    job: TpmJob,
) -> Completion {
    const STEPS_MAX: usize = 5_000;
    let id = client.submit(job).unwrap();
    for _ in 0..STEPS_MAX {
        client.step(now, Some(port));
        if let Some((done, result)) = client.take_result() {
            assert_eq!(done, id);
            return Completion { result, at: now };
        }
        let next = client.next_deadline(now).expect("a deadline");
        now = next.max(now + Duration::from_nanos(1));
    }
    panic!("a job that is never answered");
}

/// Runs a job and returns only its result.
pub(crate) fn job_result(
    client: &mut TpmClient,
    port: &mut ReplayPort,
    job: TpmJob,
) -> Result<TpmOutput, TpmError> {
    run_job(client, port, Instant::ZERO, job).result
}

/// A command and its response.
pub(crate) type Pair = (Vec<u8>, Vec<u8>);

/// Modifies a response before it is delivered.
pub(crate) type Mutator<'a> =
    std::boxed::Box<dyn FnMut(&[u8], Vec<u8>) -> Result<Vec<u8>, TpmFault> + 'a>;

pub(crate) struct ReplayPort<'a> {
    pairs: VecDeque<Pair>,
    /// Whether commands must match the recording exactly and in order. Otherwise only the command code has to match.
    is_strict: bool,
    change: Mutator<'a>,
    pending: Option<(Instant, Result<Vec<u8>, TpmFault>)>,
    pub commands: Vec<Vec<u8>>,
}

impl<'a> ReplayPort<'a> {
    /// Expects exactly the recorded commands, in order.
    pub(crate) fn strict() -> Self {
        Self {
            is_strict: true,
            ..Self::changed(std::boxed::Box::new(|_, response| Ok(response)))
        }
    }

    /// Creates a port that looks up recorded responses by command code and applies `change` to them.
    pub(crate) fn changed(change: Mutator<'a>) -> Self {
        Self {
            pairs: recorded("> ").into_iter().zip(recorded("< ")).collect(),
            is_strict: false,
            change,
            pending: None,
            commands: Vec::new(),
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.pairs.is_empty()
    }

    fn recorded_response(&mut self, command: &[u8]) -> Vec<u8> {
        if self.is_strict {
            let (expected, response) = self.pairs.pop_front().expect("one more command");
            assert_eq!(command, expected, "command {}", self.commands.len());
            return response;
        }
        let is_good = |response: &[u8]| response[6..10] == [0; 4];
        let same = self
            .pairs
            .iter()
            .find(|(own, response)| own == command && is_good(response));
        let kind = |own: &[u8]| own.get(6..10) == command.get(6..10);
        let alike = || {
            self.pairs
                .iter()
                .find(|(own, response)| kind(own) && is_good(response))
        };
        let pair = same.or_else(alike);
        let no_such_command = || std::vec![0x80, 1, 0, 0, 0, 10, 0, 0, 1, 0x43];
        pair.map_or_else(no_such_command, |(_, response)| response.clone())
    }
}

impl TpmPort for ReplayPort<'_> {
    fn info(&self) -> TpmInfo {
        TpmInfo {
            interface: "canned",
            vendor_id: 0,
            device_id: 0,
            revision: 0,
            faults: 0,
        }
    }

    fn send(&mut self, now: Instant, command: &[u8]) -> Result<(), TpmFault> {
        if self.pending.is_some() {
            return Err(TpmFault::Busy);
        }
        let response = self.recorded_response(command);
        self.commands.push(command.to_vec());
        self.pending = Some((now + LATENCY, (self.change)(command, response)));
        Ok(())
    }

    fn poll(&mut self, now: Instant, response: &mut [u8]) -> Option<Result<usize, TpmFault>> {
        let (_, result) = self.pending.take_if(|(at, _)| *at <= now)?;
        Some(result.map(|bytes| {
            let length = bytes.len().min(response.len());
            response[..length].copy_from_slice(&bytes[..length]);
            length
        }))
    }

    fn next_deadline(&self, _: Instant) -> Option<Instant> {
        self.pending.as_ref().map(|(at, _)| *at)
    }
}
