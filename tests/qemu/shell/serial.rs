//! The interactive shell on the serial line: typing, echo and pasting.

use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_drivers::limits::SERIAL_RECEIVE_BYTES;
use rayos_tests::poll;
use rayos_tests::report::{self, Report};
use xtask::deadline::Deadline;
use xtask::qemu::{Boot, BootSource, ExitKind, Machine, Platform, QemuConfig};
use xtask::session::{PROMPT, Terminal};

const BOOT_WITHIN: Duration = Duration::from_secs(60);
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
const END_WITHIN: Duration = Duration::from_secs(60);
/// Time for an emulated kernel to consume and echo a whole paste.
const PASTE_WITHIN: Duration = Duration::from_secs(120);
/// The size of a paste, which is several times the size of the driver's buffer.
const PASTE_BYTES: usize = 4 * SERIAL_RECEIVE_BYTES;

/// A terminal at the first prompt, and the number of bytes typed.
struct Rig {
    terminal: Terminal,
    typed_bytes: u64,
}

impl Rig {
    fn new() -> anyhow::Result<Rig> {
        Rig::at(&QemuConfig::new(Boot::Pvh))
    }

    fn at(config: &QemuConfig) -> anyhow::Result<Rig> {
        let mut terminal = Terminal::boot(config, BOOT_WITHIN)?;
        terminal.expect(PROMPT, BOOT_WITHIN)?;
        Ok(Rig {
            terminal,
            typed_bytes: 0,
        })
    }

    fn send(&mut self, bytes: &[u8], within: Duration) -> anyhow::Result<()> {
        self.typed_bytes += bytes.len() as u64;
        Ok(self.terminal.send(bytes, within)?)
    }

    /// Types a line and returns the output up to the next prompt, without the echo.
    fn ask(&mut self, line: &str) -> anyhow::Result<String> {
        self.type_keys(line.as_bytes())?;
        self.enter()
    }

    fn type_keys(&mut self, keys: &[u8]) -> anyhow::Result<()> {
        self.send(keys, ANSWER_WITHIN)
    }

    /// Presses Enter and returns the output up to the next prompt.
    fn enter(&mut self) -> anyhow::Result<String> {
        self.type_keys(b"\r")?;
        let prompt = format!("\n{PROMPT}");
        let seen = self.terminal.expect(&prompt, ANSWER_WITHIN)? + &prompt;
        let (_, answer) = seen
            .split_once("\r\n")
            .with_context(|| format!("no line was ended: {seen:?}"))?;
        let answer = answer.trim_suffix(PROMPT);
        Ok(answer.trim_end().to_string())
    }

    /// The kernel's counts of received and dropped bytes on the serial line.
    fn counts(&mut self) -> anyhow::Result<(u64, u64)> {
        let status = self.ask("status all | json")?;
        // Warnings about a paste wait until the line is idle, and so may precede the answer.
        let answer = status.lines().find(|line| line.starts_with('{'));
        let report = Report::parse(answer.context("no answer")?)?;
        let counts = |column| report.number_column("consoles", column);
        Ok((counts("received_bytes")?[0], counts("dropped_bytes")?[0]))
    }

    /// Cancels the line with Ctrl-C and runs a command.
    fn answers_again(&mut self) -> anyhow::Result<()> {
        self.type_keys(b"\x03echo alive\r")?;
        let answer = format!("\nalive\r\n{PROMPT}");
        self.terminal.expect(&answer, PASTE_WITHIN)?;
        Ok(())
    }
}

#[test]
fn a_typed_line_is_shown_run_and_followed_by_a_prompt() {
    let mut rig = Rig::new().unwrap();
    assert_eq!(rig.ask("echo one; echo two").unwrap(), "one\r\ntwo");
    let error = rig.ask("ecko").unwrap();
    assert!(error.contains("did you mean \"echo\"?"), "{error}");
    assert_eq!(rig.ask("").unwrap(), "");
}

/// Input that the control loop cannot read at once waits in the driver's queue without loss.
#[test]
fn a_maximum_length_line_arrives_intact() {
    let mut session = report::boot(&QemuConfig::new(Boot::Pvh)).unwrap();
    let letters = |from: usize| (from..from + 1000).map(|at| char::from(b'a' + (at % 26) as u8));
    for from in 0..20 {
        let text: String = letters(from).collect();
        let report = Report::query(&mut session, &format!("echo {text}")).unwrap();
        assert_eq!(report.lines("").unwrap(), [text]);
    }
}

#[test]
fn editing_keys_change_the_line_that_is_run() {
    let mut rig = Rig::new().unwrap();
    let cases: [(&str, &str); 9] = [
        ("echo ac\x1b[Db", "abc"),
        ("echo abx\x7fc", "abc"),
        ("cho abc\x01e", "abc"),
        ("cho abc\x1b[He\x1b[F!", "abc!"),
        ("echo abcdef\x1b[D\x1b[D\x1b[D\x0b", "abc"),
        ("rubbish\x15echo abc", "abc"),
        ("echo abc def\x17ghi", "abc ghi"),
        ("echo abcd\x1b[D\x1b[3~", "abc"),
        ("echo ab\x1b[200~c\x1b[201~", "abc"),
    ];
    for (keys, expected) in cases {
        // Send the editing keys separately, so that they fit in the UART's burst of 14 bytes. An escape sequence that
        // arrived in two parts would time out.
        let (text, editing) = keys.split_at(keys.find(char::is_control).unwrap());
        rig.type_keys(text.as_bytes()).unwrap();
        rig.terminal.expect(text, ANSWER_WITHIN).unwrap();
        assert_eq!(rig.ask(editing).unwrap(), expected, "{keys:?}");
    }
}

#[test]
fn tab_completes_commands_subcommands_and_columns() {
    let mut rig = Rig::new().unwrap();
    assert!(rig.ask("upt\t").unwrap().contains("ready at"));
    assert!(rig.ask("mem m\t").unwrap().starts_with("ranges:"));
    let sorted = rig.ask("limits | sort rea\t | limit 1").unwrap();
    assert!(sorted.starts_with("name "), "{sorted}");
    assert!(!sorted.contains("error"), "{sorted}");
}

#[test]
fn lines_come_back_from_the_history() {
    let mut rig = Rig::new().unwrap();
    assert_eq!(rig.ask("echo one").unwrap(), "one");
    assert_eq!(rig.ask("echo two").unwrap(), "two");
    assert_eq!(rig.ask("\x1b[A\x1b[A").unwrap(), "one");
    assert_eq!(rig.ask("\x12tw").unwrap(), "two");
    let history = rig.ask("history").unwrap();
    assert!(
        history.contains("echo one") && history.contains("echo two"),
        "{history}"
    );
}

#[test]
fn ctrl_c_cancels_a_line_and_ends_a_watch() {
    let mut rig = Rig::new().unwrap();
    rig.type_keys(b"echo never\x03").unwrap();
    let seen = rig
        .terminal
        .expect(&format!("\n{PROMPT}"), ANSWER_WITHIN)
        .unwrap();
    assert!(seen.contains("^C"), "{seen:?}");
    assert_eq!(rig.ask("echo next").unwrap(), "next");
    rig.type_keys(b"watch 0.1 uptime\r").unwrap();
    for _ in 0..3 {
        rig.terminal.expect("ready at", ANSWER_WITHIN).unwrap();
    }
    rig.type_keys(b"\x03").unwrap();
    rig.terminal.expect(PROMPT, ANSWER_WITHIN).unwrap();
    assert_eq!(rig.ask("echo next").unwrap(), "next");
}

#[test]
fn non_text_bytes_do_no_harm() {
    let mut rig = Rig::new().unwrap();
    rig.type_keys(b"echo a\xff\xfe\xc3(\xe2\x82 \xf0\x9f")
        .unwrap();
    let answer = rig.enter().unwrap();
    assert!(answer.starts_with("error: input was lost"), "{answer:?}");
    rig.type_keys(b"\x1b[999;999;999Z\x1b]0;title\x07\x1bP\x1b\\\x00\x0e\x0f")
        .unwrap();
    assert_eq!(rig.ask("echo caf\u{e9}").unwrap(), "caf\u{e9}");
    let (received, dropped) = rig.counts().unwrap();
    assert_eq!((received, dropped), (rig.typed_bytes, 0));
}

/// The lines to paste. Together they are larger than any buffer on the path.
fn lines() -> impl Iterator<Item = String> {
    (0..600).map(|number| format!("line {number} of a pasted text"))
}

/// Checks that the pasted lines ran in order and no byte was dropped.
fn expect_answers(rig: &mut Rig) {
    for line in lines() {
        let answer = format!("\n{line}\r\n");
        rig.terminal.expect(&answer, ANSWER_WITHIN).unwrap();
    }
    let (received, dropped) = rig.counts().unwrap();
    assert_eq!((received, dropped), (rig.typed_bytes, 0));
}

#[test]
fn lines_that_arrive_faster_than_they_run_are_not_lost() {
    let mut rig = Rig::new().unwrap();
    let text: String = lines().map(|line| format!("echo {line}\r")).collect();
    assert!(text.len() > 16 << 10);
    rig.send(text.as_bytes(), PASTE_WITHIN).unwrap();
    expect_answers(&mut rig);
}

#[test]
fn a_bracketed_paste_waits_for_enter() {
    let mut rig = Rig::new().unwrap();
    let text: String = lines().map(|line| format!("echo {line}\r")).collect();
    let paste = format!("\x1b[200~{text}\x1b[201~");
    rig.send(paste.as_bytes(), PASTE_WITHIN).unwrap();
    let last = "echo line 599 of a pasted text";
    let seen = rig.terminal.expect(last, PASTE_WITHIN).unwrap();
    assert!(!seen.contains("\nline"), "{seen}");
    rig.type_keys(b"\r").unwrap();
    expect_answers(&mut rig);
}

/// Checks that a paste drops no bytes and the shell still works afterwards.
fn survives(paste: &[u8]) -> anyhow::Result<()> {
    let mut rig = Rig::new()?;
    rig.send(paste, PASTE_WITHIN)?;
    rig.answers_again()?;
    let (received, dropped) = rig.counts()?;
    ensure!(
        (received, dropped) == (rig.typed_bytes, 0),
        "{received} bytes received and {dropped} dropped of {}",
        rig.typed_bytes
    );
    Ok(())
}

#[test]
fn a_long_paste_without_a_line_end_does_no_harm() {
    survives(&[b'x'; PASTE_BYTES]).unwrap();
}

#[test]
fn pasted_noise_does_no_harm() {
    // A linear congruential generator: no state repeats, and every byte value occurs.
    let mut state: u32 = 1;
    let noise: Vec<u8> = (0..PASTE_BYTES)
        .map(|_| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        })
        .collect();
    survives(&noise).unwrap();
}

const BOARDS: [Platform; 3] = [Platform::Q35, Platform::Pc, Platform::Microvm];

#[test]
fn poweroff_ends_qemu_with_success_on_every_board() {
    for platform in BOARDS {
        let mut rig = Rig::at(&QemuConfig::new(Boot::Pvh).platform(platform)).unwrap();
        rig.type_keys(b"poweroff\r").unwrap();
        let ending = rig.terminal.wait_for_exit(END_WITHIN).unwrap();
        assert_eq!(ending.exit, ExitKind::Success, "{platform:?}");
        assert_eq!(
            ending.reason.as_deref(),
            Some("guest-shutdown"),
            "{platform:?}"
        );
        let output = rig.terminal.unread_output();
        assert!(output.contains("powering off"), "{platform:?}: {output}");
    }
}

#[test]
fn reboot_resets_every_board() {
    for platform in BOARDS {
        let mut rig = Rig::at(&QemuConfig::new(Boot::Pvh).platform(platform)).unwrap();
        rig.type_keys(b"reboot\r").unwrap();
        let ending = rig.terminal.wait_for_exit(END_WITHIN).unwrap();
        assert_eq!(
            ending.reason.as_deref(),
            Some("guest-reset"),
            "{platform:?}"
        );
    }
}

#[test]
fn a_machine_that_may_restart_comes_back_to_its_prompt() {
    let config = QemuConfig::new(Boot::Pvh).allow_reboot().setting("debug=1");
    let mut rig = Rig::at(&config).unwrap();
    assert_eq!(rig.ask("echo one").unwrap(), "one");
    for (ending, is_panic) in [("debug panic\r", true), ("reboot\r", false)] {
        rig.type_keys(ending.as_bytes()).unwrap();
        rig.terminal.expect("RayOS ", BOOT_WITHIN).unwrap();
        rig.terminal.expect(PROMPT, BOOT_WITHIN).unwrap();
        // The history does not survive a restart.
        assert_eq!(rig.ask("history").unwrap().matches("echo one").count(), 0);
        // The panic is reported only in the boot that follows it.
        let last = rig.ask("log panic | match failure").unwrap();
        assert_eq!(last.contains("debug panic requested"), is_panic, "{last}");
        assert_eq!(
            last.contains("rayos_kernel::failure::inject_failure"),
            is_panic,
            "{last}"
        );
    }
}

#[test]
fn a_long_answer_is_spread_over_many_ticks() -> anyhow::Result<()> {
    let mut session = report::boot(&QemuConfig::new(Boot::Pvh))?;
    let ticks = |session: &mut _| Report::query(session, "uptime")?.number("uptime", "ticks");
    let before = ticks(&mut session)?;
    let bytes = session.run("limits")?.output.len() as u64;
    let ticks = ticks(&mut session)? - before;
    ensure!(
        bytes > 20_000 && bytes / ticks <= 512,
        "{bytes} bytes in {ticks} ticks"
    );
    Ok(())
}

#[test]
fn the_line_holds_as_much_as_the_firmware_prints_while_nobody_reads() -> anyhow::Result<()> {
    const FIRMWARE_BYTES: u64 = 500;
    let config = QemuConfig::new(Boot::Pvh).setting("boot=verbose");
    let kernel = xtask::kernel::ensure_built(config.build)?;
    let source = BootSource::prepare(&config, &kernel)?;
    let mut machine = Machine::start(&config, &source, Deadline::after(BOOT_WITHIN))?;

    let line = machine.take_serial().context("no serial line")?;
    poll::until("unread output", BOOT_WITHIN, || {
        let unread_bytes = rustix::io::ioctl_fionread(&line)?;
        Ok((unread_bytes >= FIRMWARE_BYTES).then_some(()))
    })
}
