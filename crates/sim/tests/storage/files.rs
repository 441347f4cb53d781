//! Tests files and scripts in whole kernels with an interactive console.

use rayos_base::prng::Prng;
use rayos_base::time::Duration;
use rayos_sim::framed::Answer;
use rayos_sim::{DiskSettings, Settings, TextScreen, World};

/// A disk size that is large enough for the disk to be formatted.
const DISK_MEBIBYTES: u64 = 24;
const CUTS: u64 = 40;

struct Rig {
    world: World,
    screen: TextScreen,
}

impl Rig {
    /// A machine with a formatted disk, a framed serial shell and an interactive screen.
    fn new() -> Self {
        let world = World::single(Settings {
            screen_columns: Some(100),
            disks: vec![DiskSettings::ssd(DISK_MEBIBYTES)],
            ..Settings::default()
        });
        let mut rig = Self {
            world,
            screen: TextScreen::new(100),
        };
        rig.run(Duration::from_millis(200));
        rig.world.format_disk(0, "disk0");
        assert!(rig.ask("ls").has_succeeded);
        rig
    }

    fn run(&mut self, span: Duration) {
        self.world.run_for(span);
        let screen = self.world.machine(0).screen.as_mut().expect("there is one");
        self.screen.feed(&screen.take_output());
    }

    /// Runs a command on the serial line.
    fn ask(&mut self, line: &str) -> Answer {
        let answer = self.world.exec(0, line);
        self.run(Duration::ZERO);
        answer
    }

    /// Types `text` at the screen console and returns what the screen then shows.
    fn type_in(&mut self, text: &str) -> String {
        let screen = self.world.machine(0).screen.as_mut().expect("there is one");
        screen.feed(text.as_bytes());
        self.world.wake(0);
        self.run(Duration::from_secs(1));
        self.screen.text()
    }
}

#[test]
fn a_key_ends_a_watched_line_of_a_script_and_ctrl_c_ends_all_scripts() {
    let mut rig = Rig::new();
    for line in [
        "put inner.txt watch 1 version",
        "append inner.txt echo of the inner",
        "put outer.txt run inner.txt",
        "append outer.txt echo of the outer",
    ] {
        assert!(rig.ask(line).has_succeeded, "{line}");
    }
    rig.type_in("run outer.txt\r");
    let seen = rig.type_in("x");
    assert!(
        seen.contains("of the inner") && seen.contains("of the outer"),
        "{seen}"
    );
    assert_eq!(rig.screen.cursor_row_text().trim_end(), "rayos>");
    rig.type_in("clear\rrun outer.txt\r");
    let seen = rig.type_in("\x03");
    assert!(!seen.contains("of the"), "{seen}");
    // No script lines are left over for the next command.
    let seen = rig.type_in("echo well\r");
    assert!(
        seen.contains("\nwell\n") && !seen.contains("of the"),
        "{seen}"
    );
}

#[test]
fn filters_search_all_of_a_directory_and_of_a_file_though_neither_fits_an_answer() {
    const FILES: usize = 2000;
    let mut rig = Rig::new();
    rig.ask("mkdir many");
    let numbers: Vec<usize> = (0..FILES).collect();
    for numbers in numbers.chunks(8) {
        let commands = numbers.iter().map(|number| format!("put many/{number}"));
        let line = commands.collect::<Vec<_>>().join("; ");
        assert!(rig.ask(&line).has_succeeded, "{line}");
    }
    let last = rig.ask("ls many | match 1999").text;
    assert_eq!(last.lines().count(), 2, "{last}");
    let count = |answer: Answer| answer.text.lines().count() - 1;
    assert_eq!(count(rig.ask("ls many | where name=7")), 1);
    assert!(rig.ask("put many/1234 largest").has_succeeded);
    let largest = rig.ask("ls many | sort size desc | limit 1").text;
    assert!(largest.contains("1234"), "{largest}");
    let line = format!("append log.txt {}", "x".repeat(900));
    for _ in 0..100 {
        assert!(rig.ask(&line).has_succeeded);
    }
    rig.ask("append log.txt the needle");
    assert_eq!(rig.ask("cat log.txt | match needle").text, "the needle\n");
}

#[test]
fn acknowledged_writes_survive_a_power_cut() {
    let mut rig = Rig::new();
    let mut prng = Prng::new(11);
    let mut counts = vec![];
    for number in 0..CUTS {
        let name = format!("file of round {}.txt", number % 5);
        let line = format!("put '{name}' round {number}");
        assert!(rig.ask(&line).has_succeeded);
        assert!(rig.ask("append log.txt x").has_succeeded);
        counts.push(number);
        // A command for the power cut to interrupt.
        let line = match prng.below(4) {
            0 => "append log.txt x".to_string(),
            1 => format!("put '{name}' round {number}"),
            2 => "mkdir another; rm another".to_string(),
            _ => format!("put cut.txt {}", "long ".repeat(150)),
        };
        rig.world.feed(0, format!("{line}\n").as_bytes());
        rig.world.run_for(Duration::from_micros(prng.below(6_000)));
        rig.world.power_cycle(0);
        rig.run(Duration::from_millis(200));
        let shown = rig.ask(&format!("cat '{name}'"));
        assert_eq!(shown.text.trim_end(), format!("round {number}"));
        let lines = rig.ask("cat log.txt").text.lines().count() as u64;
        let answered = counts.len() as u64;
        assert!(lines >= answered, "{lines} lines of {answered}");
        // Appends that survived the cut count as acknowledged from now on.
        counts.resize(lines as usize, 0);
    }
}
