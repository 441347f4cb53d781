//! A PC's screen and serial line run independent shells, and both show a panic.
//!
//! Screenshots are saved in `target/xtask/screens`.

use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::panic_report::PanicReport;
use rayos_tests::{form, screen};
use xtask::qemu::{Boot, Machine, QemuConfig};
use xtask::session::{PROMPT, Terminal};

const BOOT_WITHIN: Duration = Duration::from_secs(180);
const SCREEN_WITHIN: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// A machine driven through both of its consoles.
struct Rig {
    terminal: Terminal,
    name: String,
}

impl Rig {
    fn new(boot: Boot, settings: &str) -> anyhow::Result<Rig> {
        let config = QemuConfig::new(boot).setting(settings);
        let mut terminal = Terminal::boot(&config, BOOT_WITHIN)?;
        terminal.expect(PROMPT, BOOT_WITHIN)?;
        let name = format!("{boot:?}").to_lowercase();
        Ok(Rig { terminal, name })
    }

    fn machine(&mut self) -> anyhow::Result<&mut Machine> {
        self.terminal
            .machine()
            .context("the terminal has no machine")
    }

    /// Waits until the screen shows these texts, and returns all that it shows.
    fn expect_on_screen(&mut self, wanted: &[&str], moment: &str) -> anyhow::Result<String> {
        let name = format!("{}-{moment}", self.name);
        screen::wait_for_text(self.machine()?, wanted, &name, SCREEN_WITHIN)
    }

    fn type_on_keyboard(&mut self, line: &str) -> anyhow::Result<()> {
        screen::type_line(self.machine()?, line)
    }

    fn press(&mut self, key: &str) -> anyhow::Result<()> {
        self.machine()?.qmp().send_keys(&[key])
    }

    fn type_on_serial_line(&mut self, keys: &str) -> anyhow::Result<()> {
        Ok(self.terminal.send(keys.as_bytes(), ANSWER_WITHIN)?)
    }

    /// Reads the serial line up to the next prompt.
    fn read_serial(&mut self) -> anyhow::Result<String> {
        let prompt = format!("\n{PROMPT}");
        Ok(self.terminal.expect(&prompt, ANSWER_WITHIN)?)
    }
}

fn consoles_are_independent(boot: Boot) -> anyhow::Result<()> {
    let mut rig = Rig::new(boot, "log=warn")?;
    rig.type_on_serial_line("echo half a line")?;
    rig.terminal.expect("half a line", ANSWER_WITHIN)?;

    rig.type_on_keyboard("echo seen on the screen")?;
    let shown = rig.expect_on_screen(&["\nseen on the screen\n"], "screen-answers")?;
    ensure!(
        !shown.contains("half"),
        "the serial line's typing is on the screen:\n{shown}"
    );
    ensure!(
        rig.terminal.unread_output().is_empty(),
        "the screen's typing is on the serial line: {:?}",
        rig.terminal.unread_output()
    );

    rig.type_on_serial_line("\r")?;
    let received = rig.read_serial()?;
    ensure!(
        received.trim() == "half a line",
        "the half line became {received:?}"
    );

    // Each console has its own history.
    rig.type_on_serial_line("history\r")?;
    let received = rig.read_serial()?;
    ensure!(received.contains("echo half a line"), "{received:?}");
    ensure!(!received.contains("seen on the screen"), "{received:?}");
    rig.type_on_keyboard("history")?;
    let shown = rig.expect_on_screen(
        &["  echo seen on the screen\n", "  history\n"],
        "screen-history",
    )?;
    ensure!(!shown.contains("half a line"), "{shown}");
    rig.press("up")?;
    rig.press("up")?;
    rig.press("ret")?;
    let again = format!("  history\n{PROMPT}echo seen on the screen\nseen on the screen\n");
    rig.expect_on_screen(&[&again], "screen-recall")?;

    // The pager consumes its quit key, which does not reach the next line.
    rig.type_on_keyboard("limits")?;
    rig.expect_on_screen(&["THREADS_MAX"], "screen-pager")?;
    rig.press("q")?;
    rig.type_on_keyboard("echo behind the pager")?;
    rig.expect_on_screen(&["\nbehind the pager\n"], "screen-behind-pager")?;
    Ok(())
}

fn a_panic_shows_on_both(boot: Boot) -> anyhow::Result<()> {
    let mut rig = Rig::new(boot, "debug=1 panic=halt")?;
    rig.type_on_keyboard("debug panic")?;
    rig.terminal.expect("\x18", ANSWER_WITHIN)?;
    let report = PanicReport::from_text(&rig.terminal.expect("\x04", ANSWER_WITHIN)?);
    ensure!(
        report.reason()?.contains("debug panic requested"),
        "{}",
        report.text()
    );
    let shown = rig.expect_on_screen(
        &[
            "panic: debug panic requested (crates/kernel/src/failure.rs:",
            "core 0, thread \"control\", ",
            "backtrace:",
            "rayos_kernel::failure::inject_failure",
            "halted",
        ],
        "screen-panic",
    )?;
    ensure!(
        !shown.contains('\u{fffd}'),
        "letters that are none:\n{shown}"
    );
    Ok(())
}

fn firmwares() -> Vec<Boot> {
    form::select_cases(vec![Boot::Bios], || vec![Boot::Bios, Boot::Uefi])
}

#[test]
fn screen_and_serial_line_are_two_shells_that_share_nothing() {
    for boot in firmwares() {
        consoles_are_independent(boot).unwrap();
    }
}

#[test]
fn a_panic_is_shown_on_the_screen_and_the_serial_line() {
    for boot in firmwares() {
        a_panic_shows_on_both(boot).unwrap();
    }
}
