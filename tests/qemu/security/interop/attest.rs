//! Third-party tools accept the boot attestation of a machine with a TPM.
//!
//! The short form tests one TPM interface with PVH and the other with UEFI; `RAYOS_LONG` tests every combination of
//! interface, boot path and board.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Parser;
use rayos_tests::form;
use rayos_tests::spoiled_kernel::{self, KernelSection};
use rayos_tests::tpm::{diary, tampering};
use rayos_tests::xtask_binary;
use serde_json::Value;
use xtask::kernel::{self, BuildProfile};
use xtask::workspace::TempDir;
use xtask_attest::bank::Bank;
use xtask_attest::event_log::EventLog;
use xtask_attest::judgement::Verdict;
use xtask_attest::{Attestation, Options, tools};

const CALL_WITHIN: std::time::Duration = std::time::Duration::from_secs(300);

/// Parses command-line options, adding a private TPM state and output directory.
fn options(arguments: &str, scratch: &TempDir) -> Options {
    let state = scratch.path().join("state");
    let out = scratch.path().join("out");
    let paths = format!("--tpm-state {} --out {}", state.display(), out.display());
    let arguments = ["attest"].into_iter().chain(arguments.split_whitespace());
    let arguments = arguments.chain(paths.split_whitespace());
    Options::try_parse_from(arguments).unwrap()
}

fn cases() -> Vec<String> {
    let short = ["--boot pvh --tpm tis", "--boot uefi --tpm crb"];
    form::select_cases(short.map(String::from).to_vec(), || {
        let mut cases = Vec::new();
        for boot in ["pvh", "bios", "uefi"] {
            for tpm in ["tis", "crb"] {
                for machine in ["q35", "pc"] {
                    cases.push(format!("--boot {boot} --tpm {tpm} --machine {machine}"));
                }
            }
        }
        cases
    })
}

/// Attests a machine and cross-checks its event log with tpm2-tools and swtpm's command log.
fn attest_and_cross_check(arguments: &str) -> anyhow::Result<Attestation> {
    let scratch = TempDir::new()?;
    let command_log = scratch.path().join("diary");
    let attestation = xtask_attest::attest_with(&options(arguments, &scratch), |mut config| {
        if let Some(tpm) = &mut config.tpm {
            tpm.log_file = Some(command_log.clone());
        }
        config
    })?;
    let judgement = &attestation.judgement;
    ensure!(judgement.is_ok(), "{:#}", judgement.to_json());

    let computed = tools::replay(&attestation.files)?;
    let logged = diary::read(&command_log)?;
    let log = EventLog::parse(&attestation.evidence.log)?;
    ensure!(
        log.banks == Bank::ALL,
        "the TPM has other banks: {:?}",
        log.banks
    );

    for bank in Bank::ALL {
        let registers = &computed[&bank];
        for number in 0..16 {
            let extended = &logged.of_bank(bank)[number];
            let zeros = vec![0; bank.digest_len()];
            let read = registers.get(&number).unwrap_or(&zeros);
            ensure!(
                read == extended,
                "tpm2_eventlog computes another {} register {number} than the TPM was told",
                bank.name()
            );
        }
    }
    Ok(attestation)
}

#[test]
fn third_party_tools_accept_quote_and_log_and_all_is_as_built() {
    form::check_each(&cases(), |case| attest_and_cross_check(case).map(drop));
}

#[test]
fn no_changed_byte_of_a_machines_quote_is_accepted() {
    let scratch = TempDir::new().unwrap();
    let attestation = xtask_attest::attest(&options("", &scratch)).unwrap();
    let step = form::short_or_long(7, 1);
    let changes = tampering::check_tampering_detected(&attestation.evidence, step).unwrap();
    assert!(changes * step > 700, "{changes}");
}

#[test]
fn a_quote_is_rejected_for_another_nonce() {
    let scratch = TempDir::new().unwrap();
    let attestation =
        xtask_attest::attest(&options("--nonce 00112233445566778899", &scratch)).unwrap();
    assert_eq!(attestation.evidence.nonce.len(), 10);
    let output = tools::check_quote(&attestation.files, b"another one").unwrap();
    assert!(!output.success, "{output:?}");
}

/// Attests a machine booted with a modified input. Returns the name and verdict of the one measurement that does not
/// have its expected value.
fn difference(options: &Options) -> anyhow::Result<(String, String)> {
    let attestation = xtask_attest::attest(options)?;
    let judgement = &attestation.judgement;
    for check in &judgement.checks {
        // The evidence itself must still be valid.
        ensure!(check.problem.is_none(), "{check:?}");
    }
    let items = judgement.items.iter();
    let different: Vec<_> = items
        .filter(|item| item.verdict != Verdict::AsBuilt)
        .collect();
    let [item] = different.as_slice() else {
        anyhow::bail!("not one difference: {different:?}");
    };
    Ok((item.name.clone(), item.verdict.to_string()))
}

#[test]
fn a_changed_byte_of_the_kernel_is_found_and_named() {
    let built = kernel::ensure_built(BuildProfile::Release).unwrap();
    for (section, name) in [
        (KernelSection::Text, "kernel-code"),
        (KernelSection::ReadOnlyData, "kernel-code"),
        (KernelSection::Data, "kernel-data"),
    ] {
        let scratch = TempDir::new().unwrap();
        let mut options = options("", &scratch);
        options.kernel = Some(spoiled_kernel::write(&built, section, scratch.path()).unwrap());
        let (named, verdict) = difference(&options).unwrap();
        assert_eq!(named, name, "{section:?}");
        assert!(
            verdict.starts_with("changed: expected sha256="),
            "{verdict}"
        );
    }
}

#[test]
#[ignore = "the changed kernel without an image is the short form"]
fn a_changed_byte_of_the_kernel_in_an_image_is_found_by_the_firmware_too() {
    let built = kernel::ensure_built(BuildProfile::Release).unwrap();
    let scratch = TempDir::new().unwrap();
    let mut options = options("--boot uefi", &scratch);
    let corrupted = spoiled_kernel::write(&built, KernelSection::ReadOnlyData, scratch.path());
    options.kernel = Some(corrupted.unwrap());
    let attestation = xtask_attest::attest(&options).unwrap();
    let items = attestation.judgement.items.iter();
    let different: Vec<&str> = items
        .filter(|item| item.verdict != Verdict::AsBuilt)
        .map(|item| item.name.as_str())
        .collect();
    assert_eq!(different, ["kernel-code", "kernel-file"]);
}

fn file(scratch: &TempDir, name: &str, content: &[u8]) -> PathBuf {
    let path = scratch.path().join(name);
    fs::write(&path, content).unwrap();
    path
}

#[test]
fn a_changed_byte_of_the_ram_disk_is_found_and_named() {
    for (expected, booted) in [
        (&b"keymap=de\n"[..], &b"keymap=fr\n"[..]),
        (b"\x1f\x8b binary \xff", b"\x1f\x8b binarz \xff"),
    ] {
        let scratch = TempDir::new().unwrap();
        let mut options = options("", &scratch);
        options.initrd = Some(file(&scratch, "expected", expected));
        options.boot_initrd = Some(file(&scratch, "booted", booted));
        let (named, verdict) = difference(&options).unwrap();
        assert_eq!(named, "ramdisk", "{verdict}");
    }
}

#[test]
fn a_changed_letter_of_the_command_line_is_found_and_named() {
    let scratch = TempDir::new().unwrap();
    let mut options = options("", &scratch);
    options.cmdline = "log=info".to_string();
    options.boot_cmdline = Some("log=warn".to_string());
    assert_eq!(difference(&options).unwrap().0, "command-line");
}

#[test]
fn a_changed_token_is_found_and_neither_token_leaks() {
    let scratch = TempDir::new().unwrap();
    let mut options = options("", &scratch);
    options.cmdline = "token=correct-horse".to_string();
    options.boot_cmdline = Some("token=another-horse".to_string());
    let (named, verdict) = difference(&options).unwrap();
    assert_eq!(named, "token");
    for secret in ["correct-horse", "another-horse"] {
        assert!(!verdict.contains(secret), "{verdict}");
        for name in ["golden.json", "eventlog.bin", "quote.msg"] {
            let path = scratch.path().join("out").join(name);
            let bytes = fs::read(path).unwrap();
            let mut windows = bytes.windows(secret.len());
            assert!(!windows.any(|window| window == secret.as_bytes()), "{name}");
        }
    }
}

fn call(arguments: &[&str], out: &Path) -> anyhow::Result<(Option<i32>, Value)> {
    let state = out.join("state");
    let paths = [
        "--json",
        "--out",
        out.to_str().context("no path")?,
        "--tpm-state",
        state.to_str().context("no path")?,
    ];
    let arguments = [&["attest"], arguments, &paths].concat();
    let output = xtask_binary::call(&arguments, "", CALL_WITHIN)?;
    let document = serde_json::from_str(&output.stdout)
        .with_context(|| format!("{arguments:?}: {} {}", output.stdout, output.stderr))?;
    Ok((output.exit_code, document))
}

#[test]
fn the_command_exits_with_0_only_if_all_checks_pass() {
    let scratch = TempDir::new().unwrap();
    let (status, document) = call(&["--nonce", "c0ffee"], scratch.path()).unwrap();
    assert_eq!(
        (status, &document["ok"]),
        (Some(0), &Value::Bool(true)),
        "{document:#}"
    );
    assert_eq!(document["nonce"], "c0ffee");
    for name in [
        "quote.msg",
        "quote.sig",
        "ak.pub",
        "ak.pem",
        "pcrs.bin",
        "eventlog.bin",
        "nonce.hex",
        "golden.json",
    ] {
        assert!(scratch.path().join(name).is_file(), "{name}");
    }
    let arguments = ["--cmdline", "log=info", "--boot-cmdline", "log=warn"];
    let (status, document) = call(&arguments, scratch.path()).unwrap();
    assert_eq!(status, Some(1), "{document:#}");
    let items = document["items"].as_array().unwrap();
    let item = items.iter().find(|item| item["ok"] == false).unwrap();
    assert_eq!(item["name"], "command-line");
}

#[test]
fn the_command_exits_with_2_on_unusable_arguments() {
    for arguments in [
        &["attest", "--nonce", "odd"][..],
        &["attest", "--machine", "microvm"],
        &["attest", "--kernel", "/nowhere"],
        &["attest", "--boot", "uefi", "--initrd", "/etc/hostname"],
    ] {
        let output = xtask_binary::call(arguments, "", CALL_WITHIN).unwrap();
        assert_eq!(output.exit_code, Some(2), "{arguments:?}: {output:?}");
        assert!(!output.stderr.is_empty(), "{arguments:?}: no reason");
    }
}
