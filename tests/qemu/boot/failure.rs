//! Tests of kernel failures.
//!
//! The report must give the reason, location and backtrace. The kernel must then halt or reboot, as configured.

use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::form::{check_each, is_long_run};
use rayos_tests::panic_report::{PanicReport, StackFrame};
use rayos_tests::report::Report;
use rayos_tests::{cores, poll};
use xtask::deadline::Deadline;
use xtask::qemu::{Boot, Machine, QemuConfig};
use xtask::session::{PROMPT, Session, SessionError, Terminal};
use xtask::workspace::TempDir;

const REPORT_WITHIN: Duration = Duration::from_secs(60);
const END_WITHIN: Duration = Duration::from_secs(60);
/// Hides the hypervisor, so that the kernel behaves as on a real machine.
const REAL_PROCESSOR: &str = "max,-hypervisor";

fn config(cores: u32) -> QemuConfig {
    QemuConfig::new(Boot::Pvh).cores(cores).setting("debug=1")
}

/// Crashes a kernel with `command`; returns the panic report and the session.
fn crash_with(config: &QemuConfig, command: &str) -> anyhow::Result<(PanicReport, Session)> {
    let mut session = Session::boot(config)?;
    let answer = session.run(command)?;
    ensure!(answer.ok, "{command} is refused: {}", answer.output);
    let report = PanicReport::wait(&mut session, REPORT_WITHIN)?;
    Ok((report, session))
}

fn machine(session: &mut Session) -> anyhow::Result<&mut Machine> {
    session.machine().context("the session has no machine")
}

/// Checks that every frame has a name and a source location, and that the trace is not empty.
fn check_report(report: &PanicReport) -> anyhow::Result<()> {
    let frames = report.frames()?;
    ensure!(frames.len() >= 3, "hardly a backtrace:\n{}", report.text());
    for frame in &frames {
        let function = frame.function.as_deref().unwrap_or_default();
        // Line numbers are missing for assembly code, and for `core` in the quick kernel build.
        let is_exempt =
            ["rayos_platform::arch::", "core::", "<core::"].map(|it| function.starts_with(it));
        let has_location = frame.source.is_some() || is_exempt.contains(&true);
        ensure!(
            !function.is_empty() && has_location,
            "{:#x} has no name or no place:\n{}",
            frame.address,
            report.text()
        );
    }
    ensure!(
        report.trace_event_count()? > 0,
        "the trace ring is silent:\n{}",
        report.text()
    );
    Ok(())
}

/// Checks that a frame of `function` points to a source line containing `text`.
fn expect_frame(report: &PanicReport, function: &str, text: &str) -> anyhow::Result<()> {
    let frames = report.frames()?;
    let own = frames
        .iter()
        .filter(|frame| frame.function.as_deref() == Some(function));
    let lines = own
        .map(StackFrame::source_line)
        .collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(
        lines.iter().any(|line| line.contains(text)),
        "{function} stands on {lines:?}, none of them {text:?}:\n{}",
        report.text()
    );
    Ok(())
}

#[test]
fn an_unknown_nmi_is_logged_and_ignored() -> anyhow::Result<()> {
    let mut session = Session::boot(&config(2))?;
    machine(&mut session)?.qmp().run_monitor_command("nmi")?;
    poll::until("the NMI is logged", REPORT_WITHIN, || {
        let log = session.run("log")?.output;
        Ok(log.contains("NMIs with an unknown reason").then_some(()))
    })
}

#[test]
fn a_panic_reports_its_reason_and_backtrace() {
    let (report, _session) = crash_with(&config(2), "debug panic").unwrap();
    let reason = report.reason().unwrap();
    assert!(
        reason.starts_with("debug panic requested (crates/kernel/src/failure.rs:"),
        "{reason}"
    );
    assert!(report.text().contains("core 0, thread \"control\", "));
    check_report(&report).unwrap();
    expect_frame(&report, "rayos_kernel::failure::inject_failure", "panic!(").unwrap();
    expect_frame(&report, "rayos_kernel::boot::control::run", ".tick()").unwrap();
}

#[test]
fn a_fault_shows_its_address_and_the_registers() {
    let (report, _session) = crash_with(&config(2), "debug fault").unwrap();
    let reason = report.reason().unwrap();
    assert!(reason.starts_with("page fault: "), "{reason}");
    assert!(reason.ends_with("not mapped"), "{reason}");
    check_report(&report).unwrap();
    let address = report.register("cr2").unwrap();
    assert!(reason.contains(&format!(" of {address:#x}, ")), "{reason}");
    // The faulting instruction is the top frame.
    let top = &report.frames().unwrap()[0];
    assert_eq!(top.address, report.register("rip").unwrap());
    assert!(
        top.source_line().unwrap().contains(".read_volatile()"),
        "{top:?}"
    );
    report
        .frame_of("rayos_kernel::failure::inject_failure")
        .unwrap();
}

#[test]
fn a_stack_overflow_names_the_stack_and_the_function_that_used_it_up() {
    let (report, _session) = crash_with(&config(2), "debug overflow").unwrap();
    let reason = report.reason().unwrap();
    assert!(
        reason.contains("\"control\"") && reason.contains("stack"),
        "{reason}"
    );
    check_report(&report).unwrap();
    expect_frame(
        &report,
        "rayos_kernel::failure::overflow",
        "overflow(depth + 1)",
    )
    .unwrap();
    expect_frame(&report, "rayos_kernel::boot::control::run", ".tick()").unwrap();
    assert!(report.text().contains("repeated "), "{}", report.text());
}

#[test]
fn a_machine_check_on_any_core_shows_its_bank() {
    for core in 0..2 {
        let mut terminal = Terminal::boot(&config(2), REPORT_WITHIN).unwrap();
        terminal.expect(PROMPT, REPORT_WITHIN).unwrap();
        // The bank, its status, the global status, the address, and the bank's MISC register.
        let inject = format!("mce {core} 3 0xbe0000000000009f 0x5 0x1234000 0x8c");
        let qmp = terminal.machine().unwrap().qmp();
        qmp.run_monitor_command(&inject).unwrap();
        terminal.expect("\x18", REPORT_WITHIN).unwrap();
        let report = PanicReport::from_text(&terminal.expect("\x04", REPORT_WITHIN).unwrap());
        assert!(report.reason().unwrap().starts_with("machine check"));
        let bank = format!(
            "core {core} bank 3: uncorrected, status 0xbe0000000000009f, address 0x1234000, misc 0x8c"
        );
        assert!(report.text().contains(&bank), "{}", report.text());
    }
}

/// Checks the report of `debug hang`. `sched::pause` tests the same on a single core.
pub fn names_the_hang(report: &PanicReport) -> anyhow::Result<()> {
    let reason = report.reason()?;
    ensure!(reason.contains("the control loop hangs"), "{reason}");
    check_report(report)?;
    report.frame_of("rayos_kernel::failure::hang")?;
    expect_frame(report, "rayos_kernel::failure::inject_failure", "hang()")?;
    expect_frame(report, "rayos_kernel::boot::control::run", ".tick()")
}

#[test]
fn a_hang_is_caught_and_named_from_another_core() {
    let (report, _session) = crash_with(&config(2), "debug hang").unwrap();
    names_the_hang(&report).unwrap();
}

/// A machine whose TCO timer can reset it. Its clock skips the time in which the only core is halted.
fn config_with_watchdog() -> QemuConfig {
    config(1)
        .processor(REAL_PROCESSOR)
        .qemu_args(&["-global", "ICH9-LPC.noreboot=false"])
        .qemu_args(&["-icount", "shift=2,sleep=off"])
}

fn is_tco_halted(machine: &mut Machine) -> anyhow::Result<bool> {
    const HALT: u16 = 1 << 11;
    let answer = machine.qmp().run_monitor_command("i /h 0x668")?;
    let (_, control) = answer.trim().rsplit_once("0x").context("no value")?;
    Ok(u16::from_str_radix(control, 16)? & HALT != 0)
}

#[test]
fn the_chipset_resets_a_frozen_machine_but_not_a_healthy_or_halted_one() -> anyhow::Result<()> {
    /// Longer than both rounds of the timer.
    const HEALTHY_NS: u64 = 300_000_000_000;
    const MESSAGE: &str = "watchdog reset the machine";
    let config = config_with_watchdog().setting("panic=halt").allow_reboot();
    let mut session = Session::boot(&config)?;
    poll::until("five minutes of uptime", 5 * REPORT_WITHIN, || {
        let uptime = Report::query(&mut session, "uptime | json")?;
        Ok((uptime.number("uptime", "uptime_ns")? > HEALTHY_NS).then_some(()))
    })?;
    let log = session.run("log")?.output;
    ensure!(!log.contains(MESSAGE), "{log}");

    session.run("debug freeze")?;
    let qmp = machine(&mut session)?.qmp();
    qmp.wait_for_event("WATCHDOG", Deadline::after(END_WITHIN), |_| true)?;
    session.wait_until_ready(END_WITHIN)?;
    let status = session.run("status")?.output;
    ensure!(status.contains(MESSAGE), "{status}");

    ensure!(
        !is_tco_halted(machine(&mut session)?)?,
        "the timer does not run"
    );
    session.run("debug panic")?;
    PanicReport::wait(&mut session, REPORT_WITHIN)?;
    let machine = machine(&mut session)?;
    poll::until("the timer is halted", END_WITHIN, || {
        Ok(is_tco_halted(machine)?.then_some(()))
    })
}

const CRASH_COMMANDS: [&str; 4] = ["debug panic", "debug fault", "debug overflow", "debug hang"];

/// The short form leaves out the hang, because the watchdog takes 20 seconds.
fn selected_crashes() -> Vec<&'static str> {
    let mut commands = CRASH_COMMANDS.to_vec();
    commands.retain(|it| is_long_run() || *it != "debug hang");
    commands
}

fn resets_after(command: &str) -> anyhow::Result<()> {
    let (report, mut session) = crash_with(&config(2).setting("panic=reboot"), command)?;
    ensure!(report.last_line() == Some("rebooting"), "{}", report.text());
    let ending = machine(&mut session)?.wait(Deadline::after(END_WITHIN))?;
    let reason = ending.and_then(|ending| ending.reason);
    ensure!(
        reason.as_deref() == Some("guest-reset"),
        "the machine ended with {reason:?}"
    );
    Ok(())
}

fn halts_after(command: &str) -> anyhow::Result<()> {
    let cores = 2;
    let (report, mut session) = crash_with(&config(cores).setting("panic=halt"), command)?;
    ensure!(report.last_line() == Some("halted"), "{}", report.text());
    let machine = machine(&mut session)?;
    cores::wait_until_halted_for_ever(machine, cores, END_WITHIN)?;
    let status = machine.qmp().status()?;
    ensure!(status == "running", "the machine is {status}");
    Ok(())
}

#[test]
fn panic_reboot_resets_the_machine_after_the_report() {
    check_each(&selected_crashes(), |it| resets_after(it));
}

#[test]
fn panic_halt_stops_every_core_after_the_report() {
    check_each(&selected_crashes(), |it| halts_after(it));
}

#[test]
fn a_panic_report_is_complete_while_the_other_cores_are_busy() {
    let cores = 4;
    let config = config(cores).setting("panic=halt");
    for command in ["debug panic", "debug fault", "debug overflow"] {
        let mut session = Session::boot(&config).unwrap();
        // Keep threads running and being pre-empted on every core for the rest of the test.
        assert!(session.run("selftest preemption --seconds 600").unwrap().ok);
        assert!(session.run(command).unwrap().ok);
        let report = PanicReport::wait(&mut session, REPORT_WITHIN).unwrap();
        check_report(&report).unwrap();
        expect_frame(&report, "rayos_kernel::boot::control::run", ".tick()").unwrap();
        let machine = machine(&mut session).unwrap();
        cores::wait_until_halted_for_ever(machine, cores, END_WITHIN).unwrap();
    }
}

#[test]
fn crash_commands_require_the_debug_setting() {
    let mut session = Session::boot(&QemuConfig::new(Boot::Pvh)).unwrap();
    for command in CRASH_COMMANDS {
        let answer = session.run(command).unwrap();
        assert!(!answer.ok, "{command}: {}", answer.output);
        assert!(
            answer.output.contains("debug=1"),
            "{command}: {}",
            answer.output
        );
    }
    assert!(session.run("version").unwrap().ok);
}

#[test]
fn the_interactive_shell_shows_the_panic_report() {
    let mut terminal = Terminal::boot(&config(2), REPORT_WITHIN).unwrap();
    terminal.expect(PROMPT, REPORT_WITHIN).unwrap();
    terminal.send(b"debug panic\r", REPORT_WITHIN).unwrap();
    terminal.expect("\x18", REPORT_WITHIN).unwrap();
    let report = PanicReport::from_text(&terminal.expect("\x04", REPORT_WITHIN).unwrap());
    check_report(&report).unwrap();
    let failure = terminal.expect(PROMPT, END_WITHIN).unwrap_err();
    assert!(matches!(failure, SessionError::Ended(_)), "{failure}");
}

mod interop {
    use super::*;
    use xtask::qemu::BootSource;
    use xtask::qemu::devices::{Device, HardwareModel};
    use xtask::session::SerialLine;

    /// Boots a stick whose kernel hangs before it has any driver, and returns the stick's contents.
    fn boot_hanging_stick(config: &QemuConfig, scratch: &TempDir) -> anyhow::Result<String> {
        let config = config.clone().setting("debug-boot=hang");
        let kernel = xtask::kernel::ensure_built(config.build)?;
        let BootSource::Image(image) = BootSource::prepare(&config, &kernel)? else {
            anyhow::bail!("the machine boots no image");
        };
        let path = scratch.path().join("stick");
        std::fs::copy(image, &path)?;

        let stick = Device::disk(&path).with_model(HardwareModel::USB);
        let config = config.with_device(stick.with_property("bootindex=0"));
        let deadline = Deadline::after(REPORT_WITHIN);
        let machine = Machine::start(&config, &BootSource::Installed, deadline)?;
        let mut terminal = Terminal::from_line(SerialLine::from_machine(machine)?);
        terminal.expect("see report.txt on the stick", REPORT_WITHIN)?;
        Ok(String::from_utf8_lossy(&std::fs::read(path)?).into())
    }

    #[test]
    fn a_panic_stays_on_the_screen_and_can_be_read_after_a_cold_start() -> anyhow::Result<()> {
        let scratch = TempDir::new()?;
        let mut config = QemuConfig::new(Boot::Uefi)
            .processor(REAL_PROCESSOR)
            .setting("debug=1");
        config.uefi_variables = Some(scratch.path().join("variables"));

        let (report, session) = crash_with(&config, "debug panic")?;
        assert_eq!(report.last_line(), Some("rebooting after a pause"));
        drop(session);

        let stick = boot_hanging_stick(&config, &scratch)?;
        ensure!(stick.contains("in a panic\n\npanic: debug panic requested"));

        let mut session = Session::boot(&config)?;
        for command in ["status", "log previous", "log"] {
            let output = session.run(command)?.output;
            ensure!(output.contains("debug panic requested"), "{output}");
        }
        let output = session.run("log panic")?.output;
        for part in ["after boot, RayOS ", "failure::inject_failure"] {
            ensure!(output.contains(part), "{output}");
        }

        // A shutdown deletes the variable.
        session.run("poweroff")?;
        session.wait_for_exit(END_WITHIN)?;
        let answer = Session::boot(&config)?.run("log panic")?;
        ensure!(!answer.ok, "{}", answer.output);
        Ok(())
    }
}
