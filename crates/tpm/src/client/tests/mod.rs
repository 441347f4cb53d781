//! Tests the client with recorded swtpm responses, intact and corrupted.

mod canned;
mod faults;
mod fuzz;
mod replay;

use super::*;
use crate::codec::bank::BankDigests;
use crate::limits::TPM_NV_BYTES;
use canned::ReplayPort;
use rayos_base::token::Secret;
use std::vec::Vec;

pub(crate) const INDEX: u32 = 0x0180_5250;
/// The seed used for the recording.
pub(crate) const SEED: Digest = [7; 32];

/// The jobs of the recording, in order.
pub(crate) fn recorded_jobs() -> Vec<TpmJob> {
    let owner = Secret::parse_foreign("hunter2").ok();
    let store = |owner: &Option<Secret>, data| TpmJob::NvStore {
        index: INDEX,
        owner: owner.clone(),
        data,
    };
    let mut first = [0x5a; TPM_NV_BYTES];
    first[0] = 1;
    let wrong = Secret::parse_foreign("wrong").ok();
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
        TpmJob::NvRemove {
            index: INDEX,
            owner
        },
        TpmJob::NvLoad { index: INDEX },
        quote(&[0xbb; 64]),
        extend(30, b""),
    ]
}

pub(crate) fn quote(nonce: &[u8]) -> TpmJob {
    let mut copy = Nonce::new();
    copy.extend_from_slice(nonce).unwrap();
    TpmJob::Quote { nonce: copy }
}

/// The digest of the text in each bank, padded or cut.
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

/// Steps as the kernel does until the job completes; panics if it never does.
pub(crate) fn finish(
    client: &mut TpmClient,
    port: &mut dyn TpmPort,
    from: Instant,
    id: TpmJobId,
) -> Completion {
    const STEPS_MAX: usize = 5_000;
    let mut now = from;
    for _ in 0..STEPS_MAX {
        client.step(now, Some(port));
        if let Some((done, result)) = client.take_done() {
            assert_eq!(done, id);
            return Completion { result, at: now };
        }
        let next = client.next_deadline(now).expect("a deadline");
        now = next.max(now + Duration::from_nanos(1));
    }
    panic!("a job that is never answered");
}

/// Queues a job and runs it to completion.
pub(crate) fn run_job(
    client: &mut TpmClient,
    port: &mut dyn TpmPort,
    now: Instant,
    job: TpmJob,
) -> Completion {
    let id = client.request(job).unwrap();
    finish(client, port, now, id)
}

/// Runs a job and returns only its result.
pub(crate) fn job_result(
    client: &mut TpmClient,
    port: &mut ReplayPort,
    job: TpmJob,
) -> Result<TpmOutput, TpmError> {
    run_job(client, port, Instant::ZERO, job).result
}
