//! A boot that fails says where and why.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::form::{check_each, short_or_long};
use rayos_tests::panic_report::PanicReport;
use rayos_tests::{cores, screen};
use xtask::deadline::Deadline;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};
use xtask::session::{PROMPT, Session, Terminal};

const WITHIN: Duration = Duration::from_secs(180);

fn config(boot: Boot, settings: &str) -> QemuConfig {
    QemuConfig::new(boot).cores(1).setting(settings)
}

fn fails_with(config: &QemuConfig, reason: &str, end: &str) -> Result<Session> {
    let mut session = Session::start(config, WITHIN)?;
    let report = PanicReport::wait(&mut session, WITHIN)?;
    let is_expected = report.reason()?.contains(reason) && report.last_line() == Some(end);
    ensure!(is_expected, "{}", report.text());
    Ok(session)
}

#[test]
fn an_early_failure_is_reported() {
    let cases = [
        ("debug-boot=panic", "debug panic requested"),
        ("debug-boot=fault", "page fault: read of 0xdead0000000"),
        ("debug-boot=overflow", "stack of \"boot\": stack overflow"),
    ];
    check_each(&cases, |(setting, reason)| {
        let mut session = fails_with(
            &config(Boot::Pvh, setting).setting("panic=halt"),
            reason,
            "halted",
        )?;
        cores::wait_until_halted_for_ever(session.machine().context("no machine")?, 1, WITHIN)
    });
}

#[test]
fn an_early_failure_reboots_so_that_an_update_is_rolled_back() -> Result<()> {
    // Each instruction takes a microsecond, which shortens the pause.
    let config = config(Boot::Pvh, "debug-boot=fault").qemu_args(&["-icount", "shift=10"]);
    let mut session = fails_with(&config, "page fault", "rebooting after a pause")?;
    let exit = session
        .machine()
        .context("no machine")?
        .wait(Deadline::after(WITHIN))?;
    assert_eq!(
        exit.and_then(|it| it.reason).as_deref(),
        Some("guest-reset")
    );
    Ok(())
}

#[test]
fn an_unsuitable_processor_is_refused() {
    check_each(&["max,-lm", "max,-nx", "pentium3"], |processor| {
        let config = config(Boot::Pvh, "").processor(processor);
        fails_with(&config, "needs a 64-bit processor", "halted").map(drop)
    });
}

#[test]
fn a_verbose_boot_names_the_stage_that_hangs() -> Result<()> {
    let mut terminal = Terminal::boot(&config(Boot::Pvh, "boot=verbose debug-boot=hang"), WITHIN)?;
    terminal.expect("stage: page tables\r\n", WITHIN)?;
    Ok(())
}

#[test]
fn stages_and_drivers_are_always_logged_and_printed_if_asked() {
    check_each(
        &[("", false), ("boot=verbose", true)],
        |(setting, is_printed)| {
            let config = config(Boot::Pvh, setting).with_device(Device::user_network());
            let mut session = Session::boot(&config)?;
            let log = session.run("log")?.output;
            let printed = session.boot_log();
            for line in ["stage: boot information", "is starting", "stage: devices"] {
                ensure!(log.contains(line), "{line}: {log}");
                ensure!(printed.contains(line) == *is_printed, "{line}: {printed}");
            }
            Ok(())
        },
    );
}

mod interop {
    use super::*;

    #[test]
    fn the_screen_shows_stages_and_early_failures() {
        let cases: [(_, _, [&str; 2]); 3] = [
            (
                Boot::Uefi,
                "debug-boot=overflow panic=halt",
                ["guard page", "halted"],
            ),
            (
                Boot::Bios,
                "boot=verbose debug-boot=hang",
                ["stage: processor", "stage: page tables"],
            ),
            (
                Boot::Bios,
                "boot=verbose",
                ["stage: shell", PROMPT.trim_end()],
            ),
        ];
        let count = short_or_long(2, cases.len());
        check_each(&cases[..count], |(boot, settings, texts)| {
            let mut terminal = Terminal::boot(&config(*boot, settings), WITHIN)?;
            // The kernel waits for the serial line, so that must be read.
            terminal.expect(texts[1], WITHIN)?;
            let machine = terminal.machine().context("no machine")?;
            screen::wait_for_text(machine, texts, "early", WITHIN).map(drop)
        });
    }
}
