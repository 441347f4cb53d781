//! The behaviour of `cargo xtask` that scripts rely on: exit codes, JSON, and running without a terminal.

use std::process::Command;
use std::time::Duration;

use rayos_kernel::shell::catalog;
use rayos_sim::programs;
use rayos_tests::report;
use rayos_tests::xtask_binary::{self, call};
use xtask::deadline::Deadline;
use xtask::process::{self, CommandOutput};
use xtask::workspace::TempDir;

/// Time limit for one xtask call. It allows for a boot and a few commands on a busy host.
const CALL_WITHIN: Duration = Duration::from_secs(120);

fn exec(arguments: &[&str]) -> CommandOutput {
    let arguments = [&["exec"], arguments].concat();
    call(&arguments, "", CALL_WITHIN).unwrap()
}

#[track_caller]
fn assert_exit_code(output: &CommandOutput, exit_code: i32) {
    assert_eq!(output.exit_code, Some(exit_code), "{output:?}");
}

#[test]
fn exec_prints_exactly_what_the_commands_print() {
    let output = exec(&["echo one", "echo two; echo three"]);
    assert_exit_code(&output, 0);
    assert_eq!(output.stdout, "one\ntwo\nthree\n");
}

#[test]
fn version_names_the_profile_of_the_build() {
    let output = exec(&["version"]);
    let names = |profile| output.stdout.contains(&format!("profile  {profile}\n"));
    assert!(names("quick") || names("release"), "{}", output.stdout);
}

/// The simulator runs the examples of all other commands.
#[test]
fn the_tour_and_the_examples_that_need_hardware_work() {
    let commands = ["dhcp", "display", "mem", "profile"].map(|it| catalog::find(it).unwrap());
    let tour = Vec::from_iter((1..=10).map(|stop| format!("tour {stop}")));
    let examples = commands.iter().flat_map(|it| it.examples).copied();
    let mut lines = Vec::from_iter(tour.iter().map(String::as_str).chain(examples));
    // A profile has samples only if a core is busy for longer than their interval.
    let stop = lines.iter().position(|it| *it == "profile stop").unwrap();
    lines.insert(stop, "mem bench --size 32");
    let output = exec(&lines);
    assert_exit_code(&output, 0);
    assert!(!output.stdout.contains("error:"), "{}", output.stdout);
}

#[test]
fn exec_ends_with_1_when_one_of_the_commands_fails_and_runs_the_others() {
    let output = exec(&["echo before", "no-such-command", "echo behind"]);
    assert_exit_code(&output, 1);
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert_eq!((lines[0], lines[lines.len() - 1]), ("before", "behind"));
    assert!(output.stdout.contains("unknown command"), "{output:?}");
}

#[test]
fn exec_ends_with_2_on_a_usage_error() {
    for arguments in [
        &[][..],
        &["--smp", "none", "version"],
        &["--machine", "microvm", "--boot", "bios", "version"],
        &["--boot", "uefi", "--initrd", "Cargo.toml", "version"],
        &["echo one\necho two"],
    ] {
        let output = exec(arguments);
        assert_exit_code(&output, 2);
        assert_eq!(output.stdout, "", "{arguments:?}");
        assert!(!output.stderr.is_empty(), "{arguments:?}: no reason");
    }
}

#[test]
fn a_settings_file_is_passed_and_the_command_line_overrides_it() {
    let scratch = TempDir::new().unwrap();
    let settings = scratch.path().join("settings");
    for platform in ["q35", "pc", "microvm"] {
        std::fs::write(&settings, "# mine\nfrom=file\ndebug=0\n").unwrap();
        let output = exec(&[
            "--no-devices",
            "--machine",
            platform,
            "--initrd",
            settings.to_str().unwrap(),
            "--cmdline",
            "debug=1",
            "status all | match from=file",
            "debug panic",
        ]);
        assert_exit_code(&output, 3);
        assert!(output.stdout.contains("unknown key"), "{output:?}");
        assert!(output.stderr.contains("panic: "), "{output:?}");
    }

    std::fs::write(&settings, [0xff; 9000]).unwrap();
    let settings = settings.to_str().unwrap();
    let output = exec(&[
        "--no-devices",
        "--initrd",
        settings,
        "status all | match ramdisk",
    ]);
    assert_exit_code(&output, 0);
    assert!(output.stdout.contains("not valid UTF-8"), "{output:?}");
}

#[test]
fn exec_ends_with_3_and_names_the_serial_log_when_the_kernel_panics() {
    for commands in [
        &["debug panic"][..],
        &["debug fault"],
        &["echo before", "debug overflow", "echo never"],
    ] {
        let output = exec(&[&["--cmdline", "debug=1"], commands].concat());
        assert_exit_code(&output, 3);
        assert!(output.stderr.contains("panic: "), "{output:?}");
        assert!(!output.stdout.contains("never"), "{output:?}");
        let log = output
            .stderr
            .lines()
            .find_map(|line| line.strip_prefix("serial log: "));
        let log = std::fs::read(log.unwrap()).unwrap();
        assert!(String::from_utf8_lossy(&log).contains("panic: "));
    }
}

#[test]
fn exec_ends_with_3_when_the_machine_resets_before_the_last_command() {
    let output = exec(&["reboot", "echo never"]);
    assert_exit_code(&output, 3);
    assert!(output.stderr.contains("reset"), "{output:?}");
}

#[test]
fn exec_ends_with_4_and_names_the_serial_log_when_time_runs_out() {
    // The pings take 100 s.
    let output = exec(&[
        "--timeout",
        "1",
        "net ping 10.0.2.2 --count 100",
        "echo never",
    ]);
    assert_exit_code(&output, 4);
    assert!(output.stderr.contains("serial log: "), "{output:?}");
}

#[test]
fn exec_ends_with_0_when_the_last_command_ends_the_machine_as_it_should() {
    for command in ["poweroff", "reboot"] {
        assert_exit_code(&exec(&["echo before", command]), 0);
    }
}

#[test]
fn exec_with_json_prints_one_document_per_command_including_errors() {
    let output = exec(&["--json", "version", "echo one; echo two", "no-such-command"]);
    assert_exit_code(&output, 1);

    let documents: Vec<_> = output
        .stdout
        .lines()
        .map(|line| report::parse_line(line).unwrap())
        .collect();
    let summary: Vec<(&str, bool)> = documents
        .iter()
        .map(|document| {
            (
                document["command"].as_str().unwrap(),
                document["ok"].as_bool().unwrap(),
            )
        })
        .collect();

    let expected = [
        ("version", true),
        ("echo one", true),
        ("echo two", true),
        ("no-such-command", false),
    ];
    assert_eq!(summary, expected);
    assert!(
        documents[3]["error"]
            .as_str()
            .unwrap()
            .contains("unknown command")
    );
}

#[test]
fn run_reads_commands_from_a_pipe_and_ends_with_its_input() {
    let output = call(&["run"], "version\n", CALL_WITHIN).unwrap();
    assert_exit_code(&output, 0);
    assert!(output.stdout.contains("rayos> version"), "{output:?}");
    assert!(output.stdout.contains("rustc"), "{output:?}");
    assert!(output.stdout.contains("powering off"), "{output:?}");
}

/// The script is much larger than the kernel's input buffer.
#[test]
fn run_loses_no_line_of_a_long_script() {
    let scratch = TempDir::new().unwrap();
    let script = scratch.path().join("script");
    let lines = (0..600).map(|number| format!("echo this is line {number} of them\n"));
    std::fs::write(&script, lines.collect::<String>()).unwrap();
    let xtask = xtask_binary::path().unwrap();
    let script = script.display().to_string();
    let mut shell = Command::new("sh");
    shell.args(["-c", "exec \"$0\" run < \"$1\""]);
    shell.arg(xtask).arg(script);
    let output = process::output(&mut shell, Deadline::after(CALL_WITHIN)).unwrap();
    assert_exit_code(&output, 0);
    for number in 0..600 {
        let answer = format!("\nthis is line {number} of them\r\n");
        assert!(output.stdout.contains(&answer), "line {number}: {output:?}");
    }
}

#[test]
fn run_continues_a_script_after_a_reboot() {
    let script = "debug panic\necho still there\n";
    let output = call(&["run", "--cmdline", "debug=1"], script, CALL_WITHIN).unwrap();
    assert_exit_code(&output, 3);
    let (_, after) = output.stdout.split_once("rebooting").unwrap();
    assert!(after.contains("\nstill there\r\n"), "{output:?}");
}

#[test]
fn run_with_a_program_shows_what_it_prints_and_how_it_ends() {
    let scratch = TempDir::new().unwrap();
    let program = scratch.path().join("hello.wasm");
    std::fs::write(&program, programs::compile("hello").unwrap()).unwrap();
    let program = program.to_str().unwrap();
    let output = call(
        &["run", "--no-compiler", "--app", program, "--", "a word"],
        "",
        CALL_WITHIN,
    )
    .unwrap();
    assert_exit_code(&output, 1);
    assert_eq!(output.stdout, "hello from a container\n");
    assert_eq!(output.stderr, "error: exit code 1\n");
}

#[test]
fn run_without_any_input_ends_too() {
    let output = call(
        &["run", "--machine", "microvm", "--smp", "1"],
        "",
        CALL_WITHIN,
    )
    .unwrap();
    assert_exit_code(&output, 0);
}
