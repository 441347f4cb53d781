//! Interactive sessions on two consoles.

use rayos_base::log::Level;
use rayos_base::machine::PowerAction;
use rayos_base::time::Duration;
use rayos_kernel::subsystem::Machine;
use rayos_sim::{Settings, TextScreen, Wire, World};

use crate::assert_contains;

pub const SERIAL: usize = 0;
pub const SCREEN: usize = 1;

/// A machine with two consoles and their screen contents.
pub struct Rig {
    pub world: World,
    screens: [TextScreen; 2],
}

impl Rig {
    pub fn new(command_line: &str) -> Self {
        let world = World::single(Settings {
            command_line: command_line.to_string(),
            screen_columns: Some(100),
            ..Settings::default()
        });
        let mut rig = Self {
            world,
            screens: [TextScreen::new(200), TextScreen::new(100)],
        };
        rig.run(Duration::from_millis(1));
        rig
    }

    pub fn wire(&mut self, console: usize) -> &mut Wire {
        let machine = self.world.machine(0);
        match console {
            SERIAL => &mut machine.serial,
            _ => machine.screen.as_mut().unwrap(),
        }
    }

    pub fn run(&mut self, span: Duration) {
        self.world.run_for(span);
        for console in [SERIAL, SCREEN] {
            let bytes = self.wire(console).take_output();
            self.screens[console].feed(&bytes);
        }
    }

    pub fn type_at(&mut self, console: usize, text: &str) {
        self.wire(console).feed(text.as_bytes());
        self.world.wake(0);
        self.run(Duration::from_millis(10));
    }

    pub fn text(&self, console: usize) -> String {
        self.screens[console].text()
    }

    pub fn is_at_prompt(&self, console: usize) -> bool {
        self.screens[console].cursor_row_text().trim_end() == "rayos>"
    }
}

#[test]
fn the_greeting_says_once_what_is_wrong_and_then_comes_the_prompt() {
    let rig = Rig::new("speed=9");
    assert_eq!(
        rig.text(SERIAL),
        "RayOS 0.1.0 (simulated)\nconfiguration: speed=9: unknown key\nType status, tour or help to get started.\nrayos>"
    );
    assert!(rig.is_at_prompt(SERIAL) && rig.is_at_prompt(SCREEN));
}

#[test]
fn the_greeting_does_not_warn_of_a_missing_screen() {
    let mut world = World::with_command_line("");
    world.run_for(Duration::from_millis(10));
    let greeting = String::from_utf8(world.machine(0).serial.take_output()).unwrap();
    assert_contains(&greeting, "RayOS");
    assert!(!greeting.contains("missing"), "{greeting}");
}

#[test]
fn a_line_is_echoed_answered_and_followed_by_a_prompt() {
    let mut rig = Rig::new("");
    rig.type_at(SERIAL, "echo one; ecko two; echo three\r");
    let text = rig.text(SERIAL);
    let expected = "rayos> echo one; ecko two; echo three\none\n\
         error: unknown command \"ecko\"; did you mean \"echo\"?\nthree\nrayos>";
    assert!(text.ends_with(expected), "{text}");
}

#[test]
fn two_sessions_know_nothing_of_each_other() {
    let mut rig = Rig::new("");
    rig.type_at(SERIAL, "echo from serial");
    rig.type_at(SCREEN, "echo from the screen\r");
    assert!(rig.text(SCREEN).ends_with("from the screen\nrayos>"));
    assert!(!rig.text(SCREEN).contains("serial\n"));
    assert!(rig.text(SERIAL).ends_with("rayos> echo from serial"));
    rig.type_at(SERIAL, "\r");
    rig.type_at(SERIAL, "history\r");
    rig.type_at(SCREEN, "history\r");
    assert!(rig.text(SERIAL).contains("1  echo from serial\n"));
    assert!(!rig.text(SERIAL).contains("echo from the screen"));
    assert!(rig.text(SCREEN).contains("1  echo from the screen\n"));
}

#[test]
fn a_stuck_console_does_not_block_the_other() {
    let mut rig = Rig::new("");
    rig.wire(SERIAL).set_stalled(true);
    for _ in 0..40 {
        rig.type_at(SERIAL, "limits\r");
    }
    rig.type_at(SCREEN, "echo alive\r");
    assert!(rig.text(SCREEN).ends_with("alive\nrayos>"));
}

#[test]
fn a_slow_console_gets_all_output_in_order() {
    let mut rig = Rig::new("");
    let lines: Vec<String> = (0..100).map(|number| format!("line {number}")).collect();
    rig.wire(SERIAL).set_stalled(true);
    for line in &lines {
        rig.type_at(SERIAL, &format!("echo {line}; limits | limit 3\r"));
    }
    rig.wire(SERIAL).set_stalled(false);
    rig.wire(SERIAL).set_speed(11_520);
    rig.world.wake(0);
    rig.run(Duration::from_secs(60));
    let text = rig.text(SERIAL);
    let mut rest = text.as_str();
    for line in &lines {
        let answer = format!("\n{line}\nname");
        let at = rest.find(&answer);
        let at = at.unwrap_or_else(|| panic!("{line} is missing in {text}"));
        rest = &rest[at + answer.len()..];
    }
    assert!(rig.is_at_prompt(SERIAL));
}

#[test]
fn pasted_megabytes_do_no_harm() {
    let mut rig = Rig::new("");
    let junk: String = ('\u{1}'..='\u{2fff}').collect();
    let mut fed = 0;
    while fed < 4 << 20 {
        // Feed at full speed; the device may drop bytes.
        rig.type_at(SERIAL, &junk);
        fed += junk.len();
    }
    rig.wire(SERIAL).feed(b"\x03\x1b\x03\r\x1b[201~\x03\r");
    rig.world.wake(0);
    rig.run(Duration::from_secs(10));
    // After Ctrl-C, the shell accepts a command, whatever mode the random input left it in.
    rig.type_at(SERIAL, "\x03");
    rig.type_at(SERIAL, "echo still here\r");
    let text = rig.text(SERIAL);
    let end = text.len() - text.len().min(500);
    assert!(text.ends_with("still here\nrayos>"), "{}", &text[end..]);
}

#[test]
fn ctrl_c_ends_a_print_and_drops_what_was_typed_ahead() {
    let mut rig = Rig::new("");
    rig.wire(SERIAL).set_speed(20_000);
    let line = ["limits; "; 15].concat();
    rig.type_at(SERIAL, &format!("{line}echo never\recho neither\r"));
    rig.type_at(SERIAL, "\x03");
    rig.run(Duration::from_secs(10));
    rig.wire(SERIAL).set_speed(0);
    rig.type_at(SERIAL, "echo next\r");
    let text = rig.text(SERIAL);
    assert!(text.ends_with("rayos> echo next\nnext\nrayos>"), "{text}");
    assert!(text.contains("\n^C\nrayos> "));
    assert!(!text.contains("\nnever") && !text.contains("neither"));
}

#[test]
fn watch_repeats_over_itself_until_a_key() {
    let mut rig = Rig::new("");
    rig.type_at(SERIAL, "watch 0.5 uptime | match uptime\r");
    let shown = |rig: &Rig| rig.text(SERIAL);
    let first = shown(&rig);
    assert!(first.starts_with("uptime  "), "{first}");
    rig.run(Duration::from_millis(1_600));
    let later = shown(&rig);
    assert!(later.starts_with("uptime  1.5 s"), "{later}");
    assert_eq!(later.lines().count(), 1, "{later}");
    rig.type_at(SERIAL, "q");
    assert!(rig.is_at_prompt(SERIAL));
    let stopped = shown(&rig);
    rig.run(Duration::from_secs(3));
    assert_eq!(shown(&rig), stopped);
    rig.type_at(SERIAL, "watch 1 poweroff\r");
    assert!(
        rig.text(SERIAL)
            .contains("error: watch repeats only commands that show something")
    );
    assert!(rig.world.machine(0).power_actions.is_empty());
}

#[test]
fn warnings_appear_above_the_line_being_typed() {
    let mut rig = Rig::new("");
    rig.type_at(SERIAL, "echo half");
    let now = rig.world.now();
    let log = rig.world.machine(0).log();
    log.write(now, Level::Info, "net", format_args!("not for the prompt"));
    log.write(now, Level::Warn, "net", format_args!("cable pulled"));
    rig.world.wake(0);
    // An idle session checks the log in the next round.
    rig.run(Duration::from_millis(21));
    let text = rig.text(SERIAL);
    assert_contains(&text, "] warn net: cable pulled\nrayos> echo half");
    assert!(!text.contains("not for the prompt"));
    assert_eq!(text.matches("echo half").count(), 1);
    assert_contains(&rig.text(SCREEN), "] warn net: cable pulled\nrayos>");
}

#[test]
fn tab_completes_commands_arguments_and_columns() {
    let mut rig = Rig::new("");
    rig.type_at(SERIAL, "upt\t\r");
    assert!(
        rig.text(SERIAL).contains("rayos> uptime \nready")
            || rig.text(SERIAL).contains("uptime   ")
    );
    rig.type_at(SERIAL, "mem m\t\r");
    assert_contains(&rig.text(SERIAL), "rayos> mem map\nranges:");
    rig.type_at(SERIAL, "limits | sort rea\t| limit 1\r");
    assert!(
        rig.text(SERIAL)
            .contains("rayos> limits | sort reason | limit 1\nname")
    );
    rig.type_at(SERIAL, "log wa\t\r");
    assert!(rig.text(SERIAL).contains("rayos> log warn\n"));
}

#[test]
fn clear_leaves_nothing_but_the_prompt() {
    let mut rig = Rig::new("");
    rig.type_at(SERIAL, "help; clear\r");
    assert_eq!(rig.text(SERIAL), "rayos>");
    rig.type_at(SERIAL, "help\r");
    rig.type_at(SERIAL, "ec\x0c");
    assert_eq!(rig.text(SERIAL), "rayos> ec");
}

#[test]
fn output_fits_the_screen() {
    let mut rig = Rig::new("");
    rig.type_at(SCREEN, "limits; help; status all\r");
    let text = rig.text(SCREEN);
    assert!(text.lines().all(|line| line.chars().count() <= 100));
    // Long text wraps and is not truncated.
    let limit = rayos_base::limits::LIMITS
        .iter()
        .find(|limit| limit.reason.len() > 80);
    let reason = limit.expect("one has a long reason").reason;
    let words: String = text
        .split_whitespace()
        .flat_map(|word| [word, " "])
        .collect();
    assert!(words.contains(reason), "{text}");
}

#[test]
fn poweroff_skips_the_rest_of_the_line() {
    let mut rig = Rig::new("");
    rig.type_at(SCREEN, "poweroff; echo too late\r");
    assert_eq!(rig.world.machine(0).power_actions, [PowerAction::PowerOff]);
    assert!(rig.text(SCREEN).contains("powering off"));
    assert!(!rig.text(SCREEN).contains("\ntoo late"));
}
