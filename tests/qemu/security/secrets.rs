//! The API token and the TPM owner password never appear in any output.

use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_kernel::shell::catalog::commands;
use rayos_kernel::subsystem::{Action, ArgumentKind, Command};
use rayos_tests::panic_report::PanicReport;
use rayos_tests::report;
use rayos_tests::tpm::set_owner_password;
use xtask::deadline::Deadline;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig, TpmInterface, forward};
use xtask::serve_once::request_once;
use xtask::session::Session;
use xtask::workspace::TempDir;
use xtask_attest::bank::hex;
use xtask_attest::evidence;

const SECRETS: [&str; 2] = ["token-that-nobody-tells", "owner-that-nobody-tells"];
const WITHIN: Duration = Duration::from_secs(120);

/// All captured output, labelled with its source.
#[derive(Default)]
struct Transcript(Vec<(String, Vec<u8>)>);

impl Transcript {
    fn add(&mut self, what: &str, output: impl Into<Vec<u8>>) {
        self.0.push((what.to_string(), output.into()));
    }

    /// Asserts that no output contains a secret, in plain text or hex.
    fn expect_no_secret(&self) {
        for (what, output) in &self.0 {
            let lower = output.to_ascii_lowercase();
            for secret in SECRETS {
                let digits = hex(secret.as_bytes());
                for form in [secret, &digits] {
                    let mut windows = lower.windows(form.len());
                    let is_leaked = windows.any(|window| window == form.as_bytes());
                    assert!(!is_leaked, "{what}: {}", String::from_utf8_lossy(output));
                }
            }
        }
    }
}

fn config(state: &TempDir, shell: &str) -> QemuConfig {
    let [token, owner] = SECRETS;
    QemuConfig::new(Boot::Pvh)
        .tpm(TpmInterface::Tis, state.path())
        .with_device(Device::user_network())
        .setting(&format!(
            "token={token} tpm-owner={owner} api=open debug=1 panic=halt"
        ))
        .setting(shell)
}

/// A command line for an action, with all required arguments filled in.
fn line(command: &Command, action: &Action) -> String {
    let mut words = vec![command.name.to_string()];
    if command.has_subcommands() {
        words.push(action.name.to_string());
    }
    for argument in action
        .arguments
        .iter()
        .filter(|argument| argument.is_required)
    {
        words.push(match argument.kind {
            ArgumentKind::Keyword(words) => words.first().copied().unwrap_or("x").to_string(),
            ArgumentKind::Number { min, .. } => min.to_string(),
            ArgumentKind::Tenant { min } => format!("tenant-{min}"),
            ArgumentKind::Command => "help".to_string(),
            // This placeholder stands for a name, device address or nonce. If a command rejects it, the error message
            // is searched for secrets instead.
            _ => "00".to_string(),
        });
    }
    words.join(" ")
}

/// Command lines for all read-only actions.
fn read_only_actions() -> Vec<String> {
    let actions =
        commands().flat_map(|command| command.actions.iter().map(move |action| (command, action)));
    let read_only_actions = actions.filter(|(_, action)| !action.access.is_mutating());
    read_only_actions
        .map(|(command, action)| line(command, action))
        .collect()
}

fn run_all_commands(session: &mut Session, transcript: &mut Transcript) {
    let read_only_actions = read_only_actions();
    assert!(read_only_actions.len() > 40, "{read_only_actions:?}");
    for line in &read_only_actions {
        let answer = session.run_within(line, WITHIN).unwrap();
        transcript.add(line, answer.output);
    }
    // Confirms that the secrets are actually in use during the test.
    let answer = session.run_within("tpm nv store", WITHIN).unwrap();
    assert!(answer.ok, "{}", answer.output);
    transcript.add("tpm nv store", answer.output);
    for line in [
        "tpm quote 0011",
        "history",
        "log trace",
        "no-such-command token=x",
        "status all | match token",
        "help tpm",
    ] {
        let answer = session.run_within(line, WITHIN).unwrap();
        transcript.add(line, answer.output);
    }
}

fn get(port: u16, path: &str, headers: &str) -> anyhow::Result<Vec<u8>> {
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n");
    request_once(port, &request, WITHIN)
}

fn request_all_paths(
    session: &mut Session,
    config: &QemuConfig,
    transcript: &mut Transcript,
) -> anyhow::Result<()> {
    let machine = session.machine().context("no machine")?;
    let port = forward::open_free(machine, config, 80)?.host_port;
    report::wait_for_lease(session)?;
    for path in [
        "/",
        "/main.js",
        "/page.css",
        "/metrics",
        "/api/v1",
        "/nothing",
    ] {
        transcript.add(path, get(port, path, "")?);
    }
    let token = format!("Authorization: Bearer {}\r\n", SECRETS[0]);
    let answer = get(port, "/api/v1/version", &token)?;
    ensure!(
        answer.starts_with(b"HTTP/1.1 200 "),
        "the token is not in force"
    );
    for line in read_only_actions() {
        let path = format!("/api/v1/{}", line.replace(' ', "/"));
        transcript.add(&path, get(port, &path, &token)?);
    }
    Ok(())
}

/// A TPM with the owner password set.
fn owned_tpm() -> TempDir {
    let state = TempDir::new().unwrap();
    set_owner_password(state.path(), SECRETS[1]).unwrap();
    state
}

#[test]
fn no_command_page_log_or_panic_leaks_a_secret() {
    let state = owned_tpm();
    let config = config(&state, "shell=framed-json");
    let mut session = Session::boot(&config).unwrap();
    let mut transcript = Transcript::default();
    run_all_commands(&mut session, &mut transcript);
    request_all_paths(&mut session, &config, &mut transcript).unwrap();
    let log = evidence::export_log(&mut session, Deadline::after(WITHIN)).unwrap();
    assert!(!log.is_empty());
    transcript.add("the measurement log's bytes", log);
    transcript.add("what the kernel said at boot", session.boot_log());
    session.run("debug panic").unwrap();
    let report = PanicReport::wait(&mut session, WITHIN).unwrap();
    assert!(report.trace_event_count().unwrap() > 0);
    transcript.add("the failure report", report.text());
    transcript.add(
        "the serial line",
        std::fs::read(session.serial_log_path()).unwrap(),
    );
    transcript.expect_no_secret();
}

#[test]
#[ignore = "`no_command_page_log_or_panic_leaks_a_secret` reads the same reports as JSON, and is the short form"]
fn human_readable_output_leaks_no_secret() {
    let state = owned_tpm();
    let mut session = Session::boot(&config(&state, "shell=framed")).unwrap();
    let mut transcript = Transcript::default();
    run_all_commands(&mut session, &mut transcript);
    transcript.add(
        "the serial line",
        std::fs::read(session.serial_log_path()).unwrap(),
    );
    transcript.expect_no_secret();
}
