//! Every mutating command either changes the configuration, or is listed as an action with a reason.
//!
//! The entries are in `commands/*.txt`. `RAYOS_TABLE=network` runs only those of `network.txt`.
//!
//! | line | meaning |
//! |---|---|
//! | `action NAME: REASON` | the command changes no setting |
//! | `setting NAME` | the command's effect survives a power cut, and an export and apply to a blank node |
//! | `secret NAME` | its effect survives a power cut, but the export has only a reference |
//! | `boot WORDS` | kernel settings of both nodes |
//! | `file PATH TEXT` | writes a file on both nodes; `\n` is a line break |
//! | `! COMMAND` | prepares data on both nodes |
//! | `$ COMMAND` | prepares the first node |
//! | `> COMMAND` | the command under test |
//! | `? COMMAND` | shows the live effect, not the stored resource; it may fail |
//!
//! A node has a formatted disk with `hello.wasm` and `server.wasm`, `eth0` at 10.0.2.15, and an unused `eth1`.

use rayos_base::time::Duration;
use rayos_kernel::shell::catalog::commands;
use rayos_kernel::subsystem::FullCommandName;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World, programs};
use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::path::Path;
use std::{env, fs};

const SECOND: Duration = Duration::from_secs(1);
/// How many simulated seconds an effect may take to appear.
const POLLS_MAX: usize = 30;

#[derive(Clone, Copy, PartialEq)]
enum EntryKind {
    Action,
    Setting,
    Secret,
}

struct Entry {
    /// The file's name without its extension.
    area: String,
    kind: EntryKind,
    name: String,
    /// The first word and the rest of each further line.
    lines: Vec<(String, String)>,
}

fn entries() -> Vec<Entry> {
    let folder = Path::new("tests/config/commands");
    let paths = BTreeSet::from_iter(fs::read_dir(folder).unwrap().map(|it| it.unwrap().path()));
    paths.iter().flat_map(|path| parse(path)).collect()
}

fn parse(path: &Path) -> Vec<Entry> {
    let text = fs::read_to_string(path).unwrap();
    let mut entries = Vec::<Entry>::new();
    for line in text
        .lines()
        .filter(|it| !it.is_empty() && !it.starts_with('#'))
    {
        let (tag, rest) = line.split_once(' ').unwrap_or_default();
        let open = entries.last_mut().filter(|it| it.kind != EntryKind::Action);
        let (kind, name) = match (tag, rest.split_once(": "), open) {
            ("action", Some((name, reason)), _) if !reason.is_empty() => (EntryKind::Action, name),
            ("setting", ..) => (EntryKind::Setting, rest),
            ("secret", ..) => (EntryKind::Secret, rest),
            ("boot" | "file" | "!" | "$" | ">" | "?", _, Some(entry)) => {
                entry.lines.push((tag.into(), rest.into()));
                continue;
            }
            _ => panic!("{}: invalid line {line:?}", path.display()),
        };
        let area = path.file_stem().unwrap().to_string_lossy().into();
        entries.push(Entry {
            area,
            kind,
            name: name.into(),
            lines: Vec::new(),
        });
    }
    entries
}

impl Entry {
    fn tagged(&self, tag: &str) -> Vec<&str> {
        self.lines
            .iter()
            .filter(|it| it.0 == tag)
            .map(|it| it.1.as_str())
            .collect()
    }

    /// Boots a node, and runs the preparations that have one of these tags.
    fn prepare(&self, seed: u64, tags: &[&str]) -> World {
        let boot = self.tagged("boot").join(" ");
        let machine = Settings {
            seed,
            command_line: format!("shell=framed ip=10.0.2.15/24 {boot}"),
            segments: vec![Segment::new(1), Segment::new(2)],
            disks: vec![DiskSettings::ssd(64)],
            ..Settings::default()
        };
        let mut world = World::with_formatted_disks(vec![machine], SECOND);
        for (path, program) in [("hello.wasm", "hello"), ("server.wasm", "web")] {
            world
                .put_file(0, path, &programs::compile(program).unwrap())
                .unwrap();
        }
        for (tag, rest) in &self.lines {
            if tag == "file" {
                let (path, text) = rest.split_once(' ').expect("a file has a path and a text");
                world
                    .put_file(0, path, text.replace("\\n", "\n").as_bytes())
                    .unwrap();
            } else if tags.contains(&tag.as_str()) {
                world.exec_ok(0, rest);
            }
        }
        world
    }

    /// Runs the queries every second until their output is as expected, and returns the last output.
    fn poll(&self, world: &mut World, mut is_expected: impl FnMut(&str) -> bool) -> String {
        let mut shown = String::new();
        for _ in 0..POLLS_MAX {
            world.run_for(SECOND);
            shown = self
                .tagged("?")
                .iter()
                .map(|it| world.exec(0, it).text)
                .collect();
            if is_expected(&shown) {
                break;
            }
        }
        shown
    }

    fn expect(&self, world: &mut World, expected: &str, event: &str) {
        let shown = self.poll(world, |it| it == expected);
        assert!(
            shown == expected,
            "expected\n{expected}but after {event} it shows\n{shown}"
        );
    }

    fn check(&self) {
        let [command] = self.tagged(">")[..] else {
            panic!("an entry has one > line")
        };
        assert!(
            command.starts_with(&self.name),
            "the > line runs another command"
        );
        let run = || {
            let mut world = self.prepare(1, &["!", "$"]);
            let before = self.poll(&mut world, |_| true);
            let answer = world.exec_ok(0, command);
            assert!(!answer.contains("temporary:"), "{answer}");
            (world, before)
        };
        let (mut world, before) = run();
        let after = self.poll(&mut world, |it| it != before);
        assert!(after != before, "the query shows no effect:\n{after}");
        let file = world.exec_ok(0, "config export");

        // The same seed gives the same run. This time, the power fails as soon as the answer arrives.
        (world, _) = run();
        world.power_cycle(0);
        self.expect(&mut world, &after, "a power cut");
        assert_eq!(world.exec_ok(0, "config export"), file, "after a power cut");

        let mut blank = self.prepare(2, &["!"]);
        blank.put_file(0, "export.toml", file.as_bytes()).unwrap();
        let answer = blank.exec_ok(0, "config apply export.toml");
        if self.kind == EntryKind::Setting {
            self.expect(&mut blank, &after, "export and apply");
        }
        // A secret's table is only a reference, so the blank node must report it instead of creating it.
        let is_missing = |table: &str| {
            let key = table.split(['[', ']']).nth(1).unwrap_or_default();
            answer.contains(&format!("warning: {key} does not exist"))
        };
        let expected = Vec::from_iter(tables(&file).filter(|it| !is_missing(it)));
        let exported = blank.exec_ok(0, "config export");
        assert_eq!(
            Vec::from_iter(tables(&exported)),
            expected,
            "the blank node's export"
        );
    }
}

fn tables(file: &str) -> impl Iterator<Item = &str> {
    file.trim_end().split("\n\n")
}

#[test]
fn every_setting_survives_a_power_cut_and_an_export_and_apply() {
    let area = env::var("RAYOS_TABLE").ok();
    let mut entries = entries();
    entries.retain(|it| {
        it.kind != EntryKind::Action && area.as_ref().is_none_or(|area| *area == it.area)
    });
    assert!(!entries.is_empty(), "no settings in {area:?}");
    let failed = entries
        .iter()
        .filter(|it| catch_unwind(|| it.check()).is_err());
    let names = failed.map(|it| format!("{}.txt: {}", it.area, it.name));
    let names = Vec::from_iter(names.inspect(|name| eprintln!("^ in {name}")));
    assert!(names.is_empty(), "these entries failed: {names:#?}");
}

#[test]
fn every_mutating_action_has_an_entry_and_every_entry_an_action() {
    let mut actions = BTreeSet::new();
    for command in commands() {
        let mutating = command.actions.iter().filter(|it| it.run.is_mutating());
        actions.extend(mutating.map(|action| FullCommandName { command, action }.to_string()));
    }
    let listed = BTreeSet::from_iter(entries().into_iter().map(|it| it.name));
    let missing = &actions - &listed;
    let stale = &listed - &actions;
    assert!(
        missing.is_empty() && stale.is_empty(),
        "without an entry in crates/sim/tests/config/commands: {missing:#?}\nwithout a mutating action: {stale:#?}"
    );
}
