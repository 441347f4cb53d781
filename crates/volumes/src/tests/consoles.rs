//! Commands from several consoles at the same time.

use super::super::*;
use super::name;
use super::rig::Rig;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::{Report, Value};
use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

type PendingCommand = Receiver<commands::CompletedVolumeCommand>;

struct Consoles {
    rig: Rig,
}

impl Consoles {
    fn new(kind: VolumeKind) -> Self {
        let mut rig = Rig::new(1, 512, 1);
        let bytes = 1 << 20;
        let change = VolumeChange::Create {
            name: name("db"),
            kind,
            bytes,
        };
        assert_eq!(rig.change(change), Ok(()));
        Self { rig }
    }

    fn start(&mut self, command: VolumeCommand) -> PendingCommand {
        let (reply, answer) = channel();
        assert_eq!(self.rig.volumes.start(reply, Box::new(command)), Ok(()));
        answer
    }

    /// The text of a response, if it has arrived.
    fn poll(&mut self, pending: &PendingCommand) -> Option<String> {
        let served = pending.try_recv()?.expect("it was not cancelled");
        let mut report = Report::new();
        self.rig.volumes.report(&served, &mut report);
        if let Some(error) = report.error() {
            return Some(error.to_string());
        }
        let mut cells: Vec<String> = Vec::new();
        for block in report.blocks() {
            for row in 0..block.row_count() {
                for column in 0..block.columns().len().max(1) {
                    cells.push(match block.value(row, column) {
                        Value::Text(text) => text.to_string(),
                        _ => String::new(),
                    });
                }
            }
        }
        Some(cells.join(" "))
    }

    fn answer(&mut self, pending: PendingCommand) -> String {
        self.rig.run_until(|_| pending.is_ready().then_some(()));
        self.poll(&pending).expect("it has arrived")
    }

    fn write(&mut self, offset: u64, text: &str) -> PendingCommand {
        self.start(VolumeCommand::Write {
            volume: name("db"),
            offset,
            text: text.into(),
        })
    }

    fn put(&mut self, key: &str) -> PendingCommand {
        self.start(VolumeCommand::Put {
            volume: name("db"),
            key: VolumeKey::truncated(key),
            text: "value".into(),
        })
    }
}

#[test]
fn concurrent_writes_to_one_block_both_take_effect() {
    let mut consoles = Consoles::new(VolumeKind::Block);
    let first = consoles.write(0, "first");
    let second = consoles.write(5, "second");
    let (first, second) = (consoles.answer(first), consoles.answer(second));
    assert!(first.contains("wrote") && second.contains("wrote"));
    let id = consoles.start(VolumeCommand::Read {
        volume: name("db"),
        offset: 0,
        bytes: 11,
    });
    let shown = consoles.answer(id);
    assert!(shown.contains("firstsecond"), "{shown}");
}

#[test]
fn a_listing_is_unaffected_by_later_commands() {
    let mut consoles = Consoles::new(VolumeKind::Object);
    let id = consoles.put("alpha");
    consoles.answer(id);
    let listed = consoles.start(VolumeCommand::List {
        volume: name("db"),
        prefix: VolumeKey::truncated(""),
    });
    let other = consoles.put("beta");
    consoles.answer(other);
    let shown = consoles.answer(listed);
    assert!(
        shown.contains("alpha") && !shown.contains("beta"),
        "{shown}"
    );
}

#[test]
fn a_scrub_command_reports_its_result() {
    let mut consoles = Consoles::new(VolumeKind::Block);
    let id = consoles.write(0, "x");
    consoles.answer(id);
    let (first, second) = (
        consoles.start(VolumeCommand::Scrub),
        consoles.start(VolumeCommand::Scrub),
    );
    // The scrub continues when a caller goes away.
    drop(first);
    let shown = consoles.answer(second);
    assert!(shown.contains("state ended"), "{shown}");
    assert!(consoles.rig.volumes.view().scrubbed.is_some());
}

#[test]
fn concurrent_puts_are_served_fairly() {
    let mut consoles = Consoles::new(VolumeKind::Object);
    let mut waiting = [0, 1, 2, 3].map(|client| (consoles.put(&format!("{client}")), 0));
    for _ in 0..100_000 {
        for (client, (id, answered)) in waiting.iter_mut().enumerate() {
            if consoles.poll(id).is_some() {
                *answered += 1;
                *id = consoles.put(&format!("{client}"));
            }
        }
        if waiting.iter().any(|(_, answered)| *answered == 20) {
            break;
        }
        consoles.rig.step();
        consoles.rig.run_event();
    }
    let answers = waiting.map(|(_, answered)| answered);
    assert!(answers.iter().all(|count| *count >= 19), "{answers:?}");
}
