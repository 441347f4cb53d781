//! The client's commands and responses match the recording byte for byte.

use super::ReplayPort;
use super::*;
use crate::shut_down;
use rayos_base::digest::{Hex, sha256};
use std::format;

/// Runs all jobs of the recording, in order.
fn replay() -> (Vec<Result<TpmOutput, TpmError>>, TpmClient) {
    let mut client = TpmClient::new(SEED);
    let mut port = ReplayPort::strict();
    let jobs = recorded_jobs().into_iter();
    let results = jobs
        .map(|job| job_result(&mut client, &mut port, job))
        .collect();
    let mut now = Instant::ZERO;
    let mut later = || {
        now = now + Duration::from_micros(100);
        now
    };
    assert!(shut_down(&mut port, &mut later));
    assert!(port.is_exhausted());
    (results, client)
}

#[test]
fn every_job_matches_the_swtpm_recording() {
    let (results, client) = replay();
    let missing = TpmError::NotStored { index: INDEX };
    assert_eq!(results[1], Ok(TpmOutput::Extended));
    assert!(matches!(&results[3], Ok(TpmOutput::Random(bytes)) if bytes.len() == 32));
    assert_eq!(results[6], Err(missing));
    assert_eq!(results[7], Ok(TpmOutput::NvStored { is_new: true }));

    let loaded = |at: usize| match &results[at] {
        Ok(TpmOutput::NvLoaded(bytes)) => (bytes.len(), bytes[0], bytes[255]),
        other => panic!("{other:?}"),
    };
    assert_eq!(loaded(8), (256, 1, 0x5a));
    assert_eq!(results[9], Ok(TpmOutput::NvStored { is_new: false }));
    assert_eq!(loaded(10), (256, 9, 9));

    let message = |at: usize| format!("{}", results[at].clone().unwrap_err());
    assert_eq!(
        message(11),
        "NV_Write: wrong owner authorisation; correct tpm-owner= \
         (code 0x9a2, session 1)"
    );
    assert_eq!(
        message(13),
        "PCR_Extend: the TPM refused the command (code 0x184, handle 1)"
    );

    assert_eq!(client.state, TpmClientState::Ready);
    assert_eq!(client.identity.manufacturer.as_str(), "IBM");
    assert_eq!(client.identity.vendor.as_str(), "SW   TPM");
    assert_eq!(
        client.identity.firmware_version,
        Some(0x2019_1023_0016_3636)
    );
    assert_eq!(
        (client.banks.active.iter().count(), client.banks.unknown),
        (4, 0)
    );

    // No command is retried, because the key is exempt from dictionary attack protection.
    assert_eq!(
        (client.counters.retries, client.counters.jobs_failed),
        (0, 3)
    );
}

#[test]
fn an_extended_pcr_is_the_hash_of_its_old_value_and_the_digest() {
    let (results, _) = replay();
    let pcrs = |at: usize| match &results[at] {
        Ok(TpmOutput::Pcrs(report)) => **report,
        other => panic!("{other:?}"),
    };
    let before = pcrs(0);
    let after = pcrs(4);
    assert_eq!(before.values, [[0; 32]; 16]);
    let first = sha256(&[&[0; 32], &sha256(&[b"abc"])]);
    let second = sha256(&[&first, &sha256(&[b"def"])]);
    for (pcr, value) in after.values.iter().enumerate() {
        let expected = if pcr == 8 { second } else { [0; 32] };
        assert_eq!(Hex(value).0, expected, "{pcr}");
    }
    // Each of the two extend operations increments the counter four times, once per bank.
    assert_eq!(after.update_counter, before.update_counter + 8);
}

#[test]
fn a_quote_includes_the_values_that_it_signs() {
    let (results, _) = replay();
    let (Ok(TpmOutput::Pcrs(pcrs)), Ok(TpmOutput::Quote(quote))) = (&results[4], &results[12])
    else {
        panic!("no quote");
    };
    assert_eq!(quote.pcrs.values, pcrs.values);
    assert_eq!(&quote.nonce[..], &[0xbb; 64]);
    assert_eq!(&quote.message[..6], b"\xffTCG\x80\x18");
    assert!(
        quote
            .message
            .ends_with(&sha256(&[pcrs.values.as_flattened()]))
    );
    assert_eq!(&quote.signature[..4], &[0, 0x18, 0, 0x0b]);
    assert_eq!(&quote.public[..6], &[0, 88, 0, 0x23, 0, 0x0b]);
}
