//! Tests that a missing, failing or foreign-owned TPM is reported.
//!
//! The machine must keep running in each case.

use std::time::Duration;

use anyhow::Context;
use rayos_tests::form;
use rayos_tests::lab::guest::Guest;
use rayos_tests::report::{self, Report};
use rayos_tests::tpm::{diary, set_owner_password};
use serde_json::Value;
use xtask::deadline::Deadline;
use xtask::kernel;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig, TpmInterface, forward};
use xtask::serve_once::request_once;
use xtask::session::Session;
use xtask::workspace::TempDir;
use xtask_attest::bank::Bank;
use xtask_attest::event_log::EventLog;
use xtask_attest::evidence::Evidence;
use xtask_attest::golden::{BootInputs, GoldenValues};
use xtask_attest::judgement::{self, Verdict};
use xtask_attest::quote::Quote;

const WITHIN: Duration = Duration::from_secs(90);
const UNATTESTED: &str = "software (not attested)";
const OWNER: &str = "owner-of-this-tpm";

fn config(interface: TpmInterface, state: &TempDir) -> QemuConfig {
    QemuConfig::new(Boot::Pvh)
        .cores(1)
        .tpm(interface, state.path())
}

#[test]
fn a_machine_with_a_tpm_is_attested_and_names_it() {
    for (interface, name) in [(TpmInterface::Tis, "tis"), (TpmInterface::Crb, "crb")] {
        let state = TempDir::new().unwrap();
        let mut guest = Guest::boot_plain(&config(interface, &state)).unwrap();
        let report = guest.run("tpm status").unwrap();
        let status = report.fields("tpm").unwrap();
        assert_eq!(status["state"], "attested", "{status:?}");
        assert_eq!(status["interface"], name);
        assert_eq!(status["manufacturer"], "IBM");
        guest.run("tpm verify").unwrap();
        guest.check_health().unwrap();
    }
}

/// The quote's signature is not checked here, but in `interop::attest`.
#[test]
fn the_quote_matches_the_log_and_the_log_matches_the_build() -> anyhow::Result<()> {
    let state = TempDir::new()?;
    let config = config(TpmInterface::Crb, &state).setting("shell=framed-json");
    let mut session = Session::boot(&config)?;
    let evidence = Evidence::fetch(&mut session, b"nonce", Deadline::after(WITHIN))?;
    let quote = Quote::parse(&evidence.message)?;
    assert_eq!(quote.find_mismatch(b"nonce", &evidence.registers), None);
    let log = EventLog::parse(&evidence.log)?;
    let replayed = log.replay(Bank::Sha256);
    for (number, value) in &evidence.registers {
        assert_eq!(replayed[*number], value, "PCR {number}");
    }
    let golden = GoldenValues::from_inputs(&BootInputs {
        boot: config.boot,
        kernel: kernel::ensure_built(config.build)?,
        settings: config.command_line,
        initrd: None,
    })?;
    for item in judgement::compare_measurements(&log, &golden) {
        assert_eq!(item.verdict, Verdict::AsBuilt, "{}", item.name);
    }
    Ok(())
}

#[test]
fn nv_data_survives_a_reboot_and_is_in_no_other_tpm() {
    let state = TempDir::new().unwrap();
    let config = config(TpmInterface::Crb, &state);
    let stored = |report: &Report| -> Vec<Value> {
        let fields = report.fields("stored").unwrap();
        [
            "write_count",
            "policy_version",
            "policy",
            "audit_head",
            "audit_entries",
        ]
        .map(|key| fields[key].clone())
        .to_vec()
    };
    let mut guest = Guest::boot_plain(&config).unwrap();
    let (ok, output) = guest.try_run("tpm nv load").unwrap();
    assert!(!ok, "there is something before it was stored: {output}");
    guest.run("tpm nv store").unwrap();
    let before = stored(&guest.run("tpm nv load").unwrap());
    // Dropping the session kills QEMU and the TPM.
    drop(guest);
    let mut guest = Guest::boot_plain(&config).unwrap();
    assert_eq!(stored(&guest.run("tpm nv load").unwrap()), before);
    drop(guest);
    let other = TempDir::new().unwrap();
    let mut guest =
        Guest::boot_plain(&config.clone().tpm(TpmInterface::Crb, other.path())).unwrap();
    assert!(!guest.try_run("tpm nv load").unwrap().0);
}

#[test]
fn storing_requires_the_owner_password_and_the_error_says_so() {
    let state = TempDir::new().unwrap();
    set_owner_password(state.path(), OWNER).unwrap();
    for (setting, is_owner) in [
        ("", false),
        ("tpm-owner=somebody-else", false),
        (&format!("tpm-owner={OWNER}"), true),
    ] {
        let config = config(TpmInterface::Tis, &state).setting(setting);
        let mut guest = Guest::boot_plain(&config).unwrap();
        let (ok, output) = guest.try_run("tpm nv store").unwrap();
        assert_eq!(ok, is_owner, "{setting}: {output}");
        assert!(is_owner || output.contains("tpm-owner"), "{output}");
        for secret in [OWNER, "somebody-else"] {
            assert!(!output.contains(secret), "{output}");
        }
        guest.check_health().unwrap();
    }
}

#[test]
fn machines_that_are_switched_off_hard_do_not_lock_the_tpm() {
    let state = TempDir::new().unwrap();
    // Boot more than three times: a TPM locks after three power losses that follow the use of a lockout-protected key.
    for round in 0..form::short_or_long(4, 6) {
        let mut guest = Guest::boot_plain(&config(TpmInterface::Crb, &state)).unwrap();
        let (ok, output) = guest.try_run("tpm quote 00").unwrap();
        assert!(ok, "boot {round}: {output}");
    }
}

#[test]
fn the_tpm_is_shut_down_before_poweroff() {
    for interface in [TpmInterface::Tis, TpmInterface::Crb] {
        let state = TempDir::new().unwrap();
        let diary = state.path().join("diary");
        let mut config = config(interface, &state);
        config.tpm.as_mut().unwrap().log_file = Some(diary.clone());
        let mut guest = Guest::boot_plain(&config).unwrap();
        // The running node may be sending a command, and then the diary ends in the middle of it.
        assert!(!diary::ends_with_a_shutdown(&diary).is_ok_and(|it| it));
        assert!(guest.try_run("poweroff").unwrap().0);
        guest.session.wait_for_exit(WITHIN).unwrap();
        assert!(diary::ends_with_a_shutdown(&diary).unwrap());
    }
}

/// Boots to the shell with a dead TPM. The TPM is killed after QEMU's initialisation, before the guest starts.
fn boot_with_dead_tpm(interface: TpmInterface) -> anyhow::Result<Guest> {
    let state = TempDir::new()?;
    let config = config(interface, &state).setting("shell=framed-json");
    let mut session = Session::start(&config.qemu_args(&["-S"]), WITHIN)?;
    let machine = session.machine().context("no machine")?;
    machine.tpm().context("no TPM")?.kill();
    machine.qmp().resume()?;
    session.wait_until_ready(WITHIN)?;
    Ok(Guest { session })
}

#[test]
fn a_tpm_failure_during_boot_is_reported() {
    let interfaces = form::select_cases(vec![TpmInterface::Tis], || {
        vec![TpmInterface::Tis, TpmInterface::Crb]
    });
    for interface in interfaces {
        let mut guest = boot_with_dead_tpm(interface).unwrap();
        let status = guest.run("tpm status").unwrap();
        assert_eq!(status.text("tpm", "state").unwrap(), UNATTESTED);
        assert!(!guest.try_run("tpm quote 00").unwrap().0);
        guest.check_health().unwrap();
    }
}

#[test]
fn a_later_tpm_failure_is_detected_by_the_next_command() {
    for interface in [TpmInterface::Tis, TpmInterface::Crb] {
        let state = TempDir::new().unwrap();
        let mut guest = Guest::boot_plain(&config(interface, &state)).unwrap();
        let machine = guest.session.machine().unwrap();
        machine.tpm().unwrap().kill();
        let (ok, output) = guest.try_run("tpm quote 00").unwrap();
        assert!(!ok, "a dead TPM signs: {output}");
        let status = guest.run("tpm status").unwrap();
        assert_eq!(status.text("tpm", "state").unwrap(), UNATTESTED);
        guest.check_health().unwrap();
    }
}

fn status_by_http(session: &mut Session, config: &QemuConfig) -> anyhow::Result<String> {
    report::wait_for_lease(session)?;
    let machine = session.machine().context("no machine")?;
    let port = forward::open_free(machine, config, 80)?.host_port;
    let request = "GET /api/v1/tpm/status HTTP/1.0\r\nHost: localhost\r\n\r\n";
    Ok(String::from_utf8(request_once(port, request, WITHIN)?)?)
}

#[test]
fn without_a_tpm_every_interface_reports_not_attested() {
    let network = Device::user_network();
    let config = QemuConfig::new(Boot::Pvh)
        .with_device(network)
        .setting("api=open");
    let mut session = Session::boot(&config).unwrap();

    let table = session.run("tpm status").unwrap().output;
    assert!(table.contains(UNATTESTED), "{table}");
    let json = session.run("tpm status | json").unwrap().output;
    let report = Report::parse(&json).unwrap();
    assert_eq!(report.fields("tpm").unwrap()["state"], UNATTESTED);

    let web = status_by_http(&mut session, &config).unwrap();
    let text = format!("\"state\":\"{UNATTESTED}\"");
    assert!(
        web.starts_with("HTTP/1.1 200 ") && web.contains(&text),
        "{web}"
    );
    drop(session);

    for (setting, interface) in [("tpm=off", Some(TpmInterface::Tis)), ("log=info", None)] {
        let state = TempDir::new().unwrap();
        let mut config = QemuConfig::new(Boot::Pvh).setting(setting);
        if let Some(interface) = interface {
            config = config.tpm(interface, state.path());
        }
        let mut session = report::boot(&config).unwrap();

        let report = Report::query(&mut session, "tpm status").unwrap();
        assert_eq!(
            report.fields("tpm").unwrap()["state"],
            UNATTESTED,
            "{setting}"
        );

        let answer = session.run("tpm quote 00").unwrap();
        assert!(
            !answer.ok && answer.output.contains("TPM"),
            "{}",
            answer.output
        );
    }
}
