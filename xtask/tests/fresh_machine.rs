//! What xtask does on a machine that lacks its tools.
//!
//! The `PATH` holds only stand-ins for the installers and for Rust, which record their calls.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use xtask::deadline::Deadline;
use xtask::process::{self, CommandOutput};
use xtask::workspace::{self, TempDir};
use xtask::{linux, toolchain};

const XTASK: &str = env!("CARGO_BIN_EXE_xtask");
const TIMEOUT: Duration = Duration::from_secs(120);
const QUESTION: &str = "[y/N]";

/// A machine with rustup, the kernel's target and sudo. Installers succeed, but install nothing.
struct FreshMachine(TempDir);

impl FreshMachine {
    fn new() -> Self {
        let machine = Self(TempDir::new().unwrap());
        let root = machine.0.path();
        for directory in ["bin", "lib/rustlib/multirust-channel-manifest.toml"] {
            fs::create_dir_all(root.join(directory)).unwrap();
        }
        machine.add_target(toolchain::TARGET);
        machine.add_program(
            "rustc",
            r#"if [ "$1" = --version ]; then echo rustc 1.999.0; else echo "$HOME"; fi"#,
        );
        machine.add_program("sudo", r#"[ "$1" = -n ] || { shift; "$@"; }"#);
        for name in ["apt-get", "cargo", "rustup"] {
            let record = format!(r#"echo {name} "$@" >> "$HOME/calls""#);
            machine.add_program(name, &format!(r#"[ "$2" != --version ] && {record}"#));
        }
        machine
    }

    fn add_target(&self, target: &str) {
        let libraries = format!("lib/rustlib/{target}/lib");
        fs::create_dir_all(self.0.path().join(libraries)).unwrap();
    }

    fn add_program(&self, name: &str, script: &str) {
        let path = self.0.path().join("bin").join(name);
        linux::write_executable(&path, &format!("#!/bin/sh\n{script}\n")).unwrap();
    }

    fn command(&self, program: &Path) -> Command {
        let root = self.0.path();
        let mut command = Command::new(program);
        command
            .current_dir(workspace::root())
            .env_clear()
            .env("HOME", root)
            .env("PATH", root.join("bin"))
            .env("CARGO_TARGET_DIR", root.join("target"))
            .env("DISPLAY", ":0")
            .env("RAYOS_TOKEN", "secret");
        command
    }

    fn run(&self, line: &str) -> CommandOutput {
        let mut xtask = self.command(Path::new(XTASK));
        process::output(xtask.args(line.split(' ')), Deadline::after(TIMEOUT)).unwrap()
    }

    /// Returns what the terminal shows.
    fn run_on_terminal(&self, line: &str, answers: &str) -> String {
        let program = process::find_program("script").expect("script is not installed");
        let mut script = self.command(&program);
        script.args(["-qc", &format!("'{XTASK}' {line}"), "/dev/null"]);
        let deadline = Deadline::after(TIMEOUT);
        let output = process::output_with_input(&mut script, answers.as_bytes(), deadline);
        output.unwrap().stdout
    }

    /// What was compiled or installed.
    fn calls(&self) -> String {
        fs::read_to_string(self.0.path().join("calls")).unwrap_or_default()
    }
}

#[test]
fn without_a_terminal_a_command_names_the_remedy_before_it_compiles_or_installs() {
    let machine = FreshMachine::new();
    for (line, purposes) in [
        ("run", "run"),
        ("run --display --tpm tis", "run --for tpm --for window"),
        ("exec --tpm crb version", "run --for tpm"),
        ("cluster --tpm", "run --for tpm"),
        ("demo", "run"),
        ("drill", "run"),
        ("attest", "run --for attest"),
        ("deploy --to 127.0.0.1:9 examples/web.c", "deploy --for c"),
        ("wasm examples/web.c -o web.wasm", "c"),
        ("migratable in.wasm out.wasm", "migration"),
        ("image --iso --sign key.pem", "signing --for iso"),
        ("image --qcow2", "qcow2"),
        ("guest debian", "linux-guests"),
        ("support-file linux-runtime", "linux-containers"),
        ("fuzz http", "fuzz"),
        ("book", "book"),
        ("lint", "lint"),
        ("lint --rule=clippy", "lint"),
        ("bench disk", "benchmarks"),
        ("doctor --install --for run", "run"),
    ] {
        let output = machine.run(line);
        assert_eq!(output.exit_code, Some(2), "{line}: {output:?}");
        let remedy = output.stderr.lines().last().unwrap();
        assert!(
            remedy.contains("cargo xtask doctor --install --yes"),
            "{line}: {remedy}"
        );
        assert!(
            remedy.contains(&format!("--for {purposes}")),
            "{line}: {remedy}"
        );
        assert_eq!(machine.calls(), "", "{line}");
    }
}

#[test]
fn help_and_rules_that_only_read_files_need_no_tools() {
    for line in ["bench --help", "attest -h", "lint --rule length"] {
        let machine = FreshMachine::new();
        machine.run(line);
        assert!(machine.calls().starts_with("cargo build"), "{line}");
    }
}

#[test]
fn test_and_doctor_with_yes_install_without_a_terminal() {
    for line in ["test", "doctor --install --yes --for tests"] {
        let machine = FreshMachine::new();
        machine.run(line);
        let calls = machine.calls();
        assert_eq!(
            calls.matches("apt-get install").count(),
            1,
            "{line}: {calls}"
        );
        assert!(calls.contains("qemu-system-x86"), "{line}: {calls}");
    }
}

#[test]
fn one_question_covers_rustup_apt_and_cargo() {
    let machine = FreshMachine::new();
    let screen = machine.run_on_terminal("test", "y\n");
    assert_eq!(screen.matches(QUESTION).count(), 1, "{screen}");
    let (listed, _) = screen.split_once(QUESTION).unwrap();
    for step in ["rustup component add", "apt-get install", "cargo install"] {
        assert!(listed.contains(step), "{step}: {screen}");
        assert!(machine.calls().contains(step), "{step}: {screen}");
    }
}

#[test]
fn nothing_is_installed_if_the_user_declines() {
    let machine = FreshMachine::new();
    let screen = machine.run_on_terminal("test", "n\n");
    assert!(screen.contains("cancelled"), "{screen}");
    assert_eq!(machine.calls(), "");
}

#[test]
fn a_failure_of_rustup_is_shown_and_ends_the_installation() {
    let machine = FreshMachine::new();
    machine.add_program("rustup", "echo offline >&2; exit 1");
    let output = machine.run("doctor --install --yes --for programs --for run");
    assert!(!output.success, "{output:?}");
    assert!(output.stderr.contains("offline"), "{output:?}");
    assert_eq!(machine.calls(), "");
}

#[test]
fn rustup_adds_the_target_for_bare_metal() {
    let machine = FreshMachine::new();
    let target = machine.0.path().join("lib/rustlib").join(toolchain::TARGET);
    fs::remove_dir_all(target).unwrap();
    machine.run("doctor --install --yes --for build");
    assert_eq!(machine.calls(), "rustup target add x86_64-unknown-none\n");
}

#[test]
fn an_old_node_js_counts_as_missing_and_the_remedy_names_the_version() {
    let machine = FreshMachine::new();
    machine.add_program("npm", "echo 11.0.0");
    machine.add_program("node", "echo v25.9.0");
    for line in [
        "wasm examples/greeter.js -o greeter.wasm",
        "doctor --install --yes --for javascript",
    ] {
        let output = machine.run(line);
        assert_eq!(output.exit_code, Some(2), "{line}: {output:?}");
        let remedy = output.stderr.lines().last().unwrap();
        assert!(remedy.contains("install Node.js 26"), "{line}: {remedy}");
    }
    assert_eq!(machine.calls(), "");

    for version in ["26.0.0", "100.1.0"] {
        machine.add_program("node", &format!("echo v{version}"));
        let output = machine.run("doctor --for javascript");
        assert!(output.success, "{output:?}");
        assert!(output.stdout.contains(version), "{output:?}");
    }
}

#[test]
fn programs_need_both_targets_for_wasi() {
    let machine = FreshMachine::new();
    machine.add_target(toolchain::MODULE_TARGET);
    machine.run("doctor --install --yes --for programs");
    assert_eq!(
        machine.calls(),
        "rustup target add wasm32-wasip1 wasm32-wasip2\n"
    );

    machine.add_target(toolchain::COMPONENT_TARGET);
    let output = machine.run("doctor --for programs");
    assert!(output.success, "{output:?}");
}

/// Cargo asks the compiler for its version through the wrapper, before it builds anything.
#[test]
fn an_old_rust_is_refused_with_the_command_that_updates_it() {
    let machine = FreshMachine::new();
    let ask_version = |version: &str| {
        machine.add_program("rustc", &format!("echo 'rustc {version} (0 2026-01-01)'"));
        let mut wrapper = machine.command(&workspace::root().join(".cargo/rustc-wrapper"));
        wrapper.args(["rustc", "-vV"]);
        process::output(&mut wrapper, Deadline::after(TIMEOUT)).unwrap()
    };

    let required = env!("CARGO_PKG_RUST_VERSION");
    let minor: u32 = required.trim_prefix("1.").parse().unwrap();
    let old = ask_version(&format!("1.{}.1", minor - 1));
    let remedy = format!("Rust {required} or newer; run `rustup update stable`");
    assert!(!old.success && old.stderr.contains(&remedy), "{old:?}");

    let current = ask_version(&format!("{required}.0"));
    assert!(current.success && current.stderr.is_empty(), "{current:?}");
}
