//! Terminal features: pasting, narrow windows, the pager, file name completion and the editor.

use rayos_base::time::Duration;
use rayos_kernel::registry::REGISTRY;
use rayos_sim::{DiskSettings, Settings, TextScreen, World};

use crate::assert_contains;

const DISK_MEBIBYTES: u64 = 24;

/// A terminal at the serial line of a machine.
struct Rig {
    world: World,
    screen: TextScreen,
}

impl Rig {
    fn new(disks: Vec<DiskSettings>) -> Self {
        let world = World::single(Settings {
            command_line: String::new(),
            disks,
            ..Settings::default()
        });
        let mut rig = Self {
            world,
            screen: TextScreen::new(200),
        };
        rig.run(Duration::from_millis(200));
        rig
    }

    fn with_files(lines: &[&str]) -> Self {
        let mut rig = Self::new(vec![DiskSettings::ssd(DISK_MEBIBYTES)]);
        let format = "storage format disk0 ";
        let text = rig.type_in(&format!("{format}\r"));
        let code = text.rsplit(format).next().and_then(|rest| rest.get(..8));
        rig.type_in(&format!("{format}{}\r", code.expect("a code to type")));
        rig.run(Duration::from_secs(10));
        for line in lines {
            rig.type_in(&format!("{line}\r"));
        }
        assert!(
            !rig.screen.text().contains("error"),
            "{}",
            rig.screen.text()
        );
        rig
    }

    fn run(&mut self, span: Duration) {
        self.world.run_for(span);
        let bytes = self.world.serial(0).take_output();
        self.screen.feed(&bytes);
    }

    /// Types `text` and returns what the terminal then shows.
    fn type_in(&mut self, text: &str) -> String {
        self.world.serial(0).feed(text.as_bytes());
        self.world.wake(0);
        self.run(Duration::from_secs(1));
        self.screen.text()
    }

    /// Replies to the terminal size query.
    fn resize(&mut self, columns: usize, rows: usize) {
        self.type_in("clear\r");
        self.screen = TextScreen::new(columns);
        self.type_in(&format!("\x1b[{rows};{columns}R"));
        self.type_in("clear\r");
    }

    fn is_at_prompt(&self) -> bool {
        self.screen.cursor_row_text().trim_end() == "rayos>"
    }
}

fn lines(count: usize) -> String {
    (0..count)
        .map(|number| format!("echo line {number} of a long text\r"))
        .collect()
}

#[test]
fn lines_that_arrive_faster_than_they_run_are_not_lost() {
    let mut rig = Rig::new(vec![]);
    // On a slow serial line, output backs up and input has to wait.
    rig.world.serial(0).set_speed(100_000);
    rig.type_in(&lines(600));
    rig.run(Duration::from_secs(60));
    let text = rig.screen.text();
    let answers = text.lines().filter(|line| line.starts_with("line "));
    let numbers = answers.map(|line| line.split(' ').nth(1).unwrap().parse::<usize>().unwrap());
    assert!(numbers.eq(0..600), "{text}");
    assert!(rig.is_at_prompt());
}

#[test]
fn pasted_lines_run_in_order_once_enter_is_pressed() {
    let mut rig = Rig::new(vec![]);
    let text = rig.type_in(&format!("\x1b[200~{}\x1b[201~", lines(500)));
    assert!(
        !text.lines().any(|line| line.starts_with("line ")),
        "{text}"
    );
    rig.type_in("\r");
    rig.run(Duration::from_secs(10));
    let text = rig.screen.text();
    let answers = text.lines().filter(|line| line.starts_with("line "));
    assert_eq!(answers.count(), 500);
    rig.type_in(&format!("\x1b[200~{}\x1b[201~\x03", lines(3)));
    assert!(rig.is_at_prompt());
}

#[test]
fn ctrl_c_ends_pasted_lines_that_run() {
    let mut rig = Rig::new(vec![]);
    rig.type_in("\x1b[200~watch 1 version\recho never\recho neither\x1b[201~\r");
    let text = rig.type_in("\x03");
    assert!(
        !text.contains("\nnever") && !text.contains("\nneither"),
        "{text}"
    );
    assert!(rig.is_at_prompt());
}

#[test]
fn a_line_that_lost_a_byte_is_refused() {
    let mut rig = Rig::new(vec![]);
    assert_contains(&rig.type_in("echo o\r"), "\no\n");
    rig.world.serial(0).set_loss_one_in(1);
    rig.type_in("x");
    rig.world.serial(0).set_loss_one_in(0);
    let text = rig.type_in("echo two\r");
    assert!(
        text.contains("error: input was lost") && !text.contains("\ntwo"),
        "{text}"
    );
}

#[test]
fn a_narrow_terminal_shows_wide_tables_as_records() {
    let mut rig = Rig::new(vec![]);
    assert!(rig.type_in("threads\r").contains("\nid  name"));
    rig.resize(60, 500);
    let text = rig.type_in("threads\r");
    assert_contains(&text, "\nname:");
    assert_contains(&text, "\nstate:");
    assert!(
        text.lines().all(|line| line.chars().count() <= 60),
        "{text}"
    );
}

#[test]
fn an_answer_longer_than_the_screen_is_read_page_by_page() {
    let mut rig = Rig::new(vec![]);
    rig.resize(100, 24);
    let own = REGISTRY.iter().flat_map(|entry| entry.limits);
    let last = own.copied().flatten().last().expect("there are some").name;
    let text = rig.type_in("limits; echo behind\r");
    assert!(text.ends_with("(q quits, space goes on)"), "{text}");
    assert!(text.contains("CORES_MAX") && !text.contains(last), "{text}");
    assert!(rig.type_in("G").contains(last));
    let text = rig.type_in("q");
    assert!(text.ends_with("\nbehind\nrayos>"), "{text}");
    // Type-ahead goes to the prompt, not to the pager.
    let text = rig.type_in("limits\recho ahead\r");
    assert!(text.ends_with("\nahead\nrayos>"), "{text}");
    // The shell has forgotten the terminal's size, because its last size queries got no reply.
    rig.resize(100, 24);
    rig.type_in("pager off\r");
    rig.type_in("limits\r");
    assert!(rig.is_at_prompt());
}

#[test]
fn text_pasted_in_the_pager_waits_for_enter() {
    let mut rig = Rig::new(vec![]);
    rig.resize(100, 24);
    rig.type_in("limits\r");
    let text = rig.type_in("\x1b[200~echo quota\recho two\x1b[201~");
    assert!(
        text.ends_with("echo two") && !text.contains("\nquota"),
        "{text}"
    );
    let text = rig.type_in("\r");
    assert!(
        text.contains("\nquota\n") && text.ends_with("\ntwo\nrayos>"),
        "{text}"
    );
}

#[test]
fn tab_completes_the_names_of_files() {
    let mut rig = Rig::with_files(&["put notes.txt hello", "mkdir logs", "put logs/today fine"]);
    assert!(rig.type_in("cat no\t").ends_with("rayos> cat notes.txt"));
    assert!(rig.type_in("\r").ends_with("\nhello\nrayos>"));
    assert!(
        rig.type_in("cat l\t\t\r")
            .ends_with("rayos> cat logs/today\nfine\nrayos>")
    );
    assert!(
        rig.type_in("cat missing/\tx")
            .ends_with("rayos> cat missing/x")
    );
    rig.type_in("\x03put logs/tomorrow x\r");
    let text = rig.type_in("cat logs/to\t\t");
    assert!(
        text.ends_with("\ntoday     tomorrow\nrayos> cat logs/to"),
        "{text}"
    );
}

#[test]
fn a_file_is_edited_saved_and_left() {
    let mut rig = Rig::with_files(&["put notes.txt hello"]);
    assert_contains(&rig.type_in("edit notes.txt\r"), "edit needs a terminal");
    rig.resize(80, 10);
    let text = rig.type_in("edit notes.txt\r");
    assert!(
        text.starts_with("hello\n") && text.contains("^S save"),
        "{text}"
    );
    let text = rig.type_in("first\r\x1b[F!\x11");
    assert!(
        text.starts_with("first\nhello!\n") && text.contains("not saved"),
        "{text}"
    );
    assert_contains(&rig.type_in("\x13"), "saved 13 bytes");
    rig.type_in("\x11");
    assert!(rig.is_at_prompt());
    assert!(
        rig.type_in("cat notes.txt\r")
            .ends_with("\nfirst\nhello!\nrayos>")
    );
    rig.resize(80, 10);
    rig.type_in("edit new.txt\r");
    let text = rig.type_in("new\x13\x11");
    assert!(rig.is_at_prompt(), "{text}");
    let text = rig.type_in("cat new.txt\r");
    assert!(text.ends_with("\nnew\nrayos>"), "{text}");
}
