//! Tests the host's verifier with evidence from swtpm and tpm2-tools, without a kernel.

use rayos_tests::form;
use rayos_tests::tpm::{diary, stand_in, tampering};
use xtask::workspace::TempDir;
use xtask_attest::bank::Bank;
use xtask_attest::event_log::EventLog;
use xtask_attest::evidence::Evidence;
use xtask_attest::golden::MeasuredValue;
use xtask_attest::judgement::{Appraisal, Verdict};
use xtask_attest::tools;

const NONCE: [u8; 32] = [0x5a; 32];

fn verify(evidence: &Evidence) -> Appraisal {
    let scratch = TempDir::new().unwrap();
    let files = evidence.write(scratch.path()).unwrap();
    Appraisal::from_evidence(evidence, &files, &stand_in::golden_values()).unwrap()
}

#[test]
fn evidence_from_independent_tools_is_accepted() {
    let state = TempDir::new().unwrap();
    let (evidence, _tools) = stand_in::evidence(state.path(), None, &NONCE).unwrap();
    let judgement = verify(&evidence);
    assert!(judgement.is_ok(), "{judgement:?}");
}

#[test]
#[ignore = "the same check of a machine's quote is the short form"]
fn every_changed_byte_of_a_quote_is_refused() {
    let state = TempDir::new().unwrap();
    let (evidence, _tools) = stand_in::evidence(state.path(), None, &NONCE).unwrap();
    let changes = tampering::check_tampering_detected(&evidence, 1).unwrap();
    assert!(changes > 700, "{changes}");
}

#[test]
fn four_readers_agree_on_the_registers_of_every_bank() {
    let scratch = TempDir::new().unwrap();
    let state = scratch.path().join("state");
    let diary = scratch.path().join("diary");
    let (evidence, tools) = stand_in::evidence(&state, Some(&diary), &NONCE).unwrap();
    let files = evidence.write(scratch.path()).unwrap();
    let computed = tools::replay(&files).unwrap();
    let log = EventLog::parse(&evidence.log).unwrap();
    let logged = diary::read(&diary).unwrap();
    for bank in Bank::ALL {
        let registers = stand_in::read_pcrs(&tools, bank).unwrap();
        assert_eq!(log.replay(bank), registers, "{bank:?}");
        assert_eq!(logged.of_bank(bank), registers, "{bank:?}");
        for (number, value) in &computed[&bank] {
            assert_eq!(registers[*number], *value, "{bank:?} {number}");
        }
    }
}

/// Returns whether a verifier must detect a change to byte `at` of the test's event log.
///
/// The header's digest, platform class and versions affect no PCR. The log format also leaves the type of a firmware
/// event unprotected, so the verifier does not rely on the type.
fn matters(at: usize) -> bool {
    const HEADER: usize = 77;
    const SEPARATOR: usize = 192;
    match at.checked_sub(HEADER) {
        None => (0..8).contains(&at) || (28..48).contains(&at) || at >= 56,
        Some(at) if at < 8 * SEPARATOR => !(4..8).contains(&(at % SEPARATOR)),
        Some(_) => true,
    }
}

#[test]
fn a_log_with_a_changed_bit_is_rejected() {
    let state = TempDir::new().unwrap();
    let (evidence, _tools) = stand_in::evidence(state.path(), None, &NONCE).unwrap();
    let bytes: Vec<usize> = (0..evidence.log.len()).filter(|at| matters(*at)).collect();
    let step = if form::is_long_run() { 1 } else { 37 };
    for at in bytes.into_iter().step_by(step) {
        let mut changed = evidence.clone();
        changed.log[at] ^= 1 << (at % 8);
        let judgement = verify(&changed);
        assert!(!judgement.is_ok(), "byte {at} does not matter");
    }
}

#[test]
fn a_mismatch_with_the_build_is_named_and_the_evidence_stays_valid() {
    let state = TempDir::new().unwrap();
    let (evidence, _tools) = stand_in::evidence(state.path(), None, &NONCE).unwrap();
    let scratch = TempDir::new().unwrap();
    let files = evidence.write(scratch.path()).unwrap();
    let mut golden = stand_in::golden_values();
    golden.0[2].measured = MeasuredValue::Text("sha256=bb bytes=7".to_string());
    let judgement = Appraisal::from_evidence(&evidence, &files, &golden).unwrap();
    assert!(judgement.checks.iter().all(|check| check.problem.is_none()));
    let different: Vec<_> = judgement
        .items
        .iter()
        .filter(|item| item.verdict != Verdict::AsBuilt)
        .collect();
    assert_eq!(different.len(), 1);
    assert_eq!(different[0].name, "ramdisk");
}
