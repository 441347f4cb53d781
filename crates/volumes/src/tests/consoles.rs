//! Commands from several consoles at the same time.

use super::super::*;
use super::world::World;
use rayos_base::oneshot::{Answer, question};
use rayos_base::report::{Report, Value};
use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

fn name(text: &str) -> Name {
    Name::cut_from(text)
}

type Asked = Answer<errands::Served>;

struct Desk {
    world: World,
}

impl Desk {
    fn new(kind: Kind) -> Self {
        let mut world = World::new(1, 512, 1);
        let bytes = 1 << 20;
        let change = Change::Create {
            name: name("db"),
            kind,
            bytes,
        };
        assert_eq!(world.change(change), Ok(()));
        Self { world }
    }

    fn start(&mut self, wish: Wish) -> Asked {
        let (reply, answer) = question();
        assert_eq!(self.world.volumes.start(reply, Box::new(wish)), Ok(()));
        answer
    }

    /// The words of an answer, if there is one.
    fn look(&mut self, asked: &Asked) -> Option<String> {
        let served = asked.take()?.expect("it was not cancelled");
        let mut report = Report::new();
        self.world.volumes.report(&served, &mut report);
        if let Some(error) = report.error() {
            return Some(error.to_string());
        }
        let mut words: Vec<String> = Vec::new();
        for block in report.blocks() {
            for row in 0..block.row_count() {
                for column in 0..block.columns().len().max(1) {
                    words.push(match block.value(row, column) {
                        Value::Text(text) => text.to_string(),
                        _ => String::new(),
                    });
                }
            }
        }
        Some(words.join(" "))
    }

    fn answer(&mut self, asked: Asked) -> String {
        self.world.step();
        for _ in 0..100_000 {
            if let Some(answer) = self.look(&asked) {
                return answer;
            }
            assert!(
                self.world.happen(),
                "nothing happens and there is no answer"
            );
        }
        panic!("there is no answer");
    }

    fn write(&mut self, offset: u64, text: &str) -> Asked {
        self.start(Wish::Write {
            volume: name("db"),
            offset,
            text: text.into(),
        })
    }

    fn put(&mut self, key: &str) -> Asked {
        self.start(Wish::Put {
            volume: name("db"),
            key: Key::cut_from(key),
            text: "value".into(),
        })
    }
}

#[test]
fn texts_that_go_to_one_block_at_the_same_time_are_both_there() {
    let mut desk = Desk::new(Kind::Block);
    let first = desk.write(0, "first");
    let second = desk.write(5, "second");
    let (first, second) = (desk.answer(first), desk.answer(second));
    assert!(first.contains("wrote") && second.contains("wrote"));
    let id = desk.start(Wish::Read {
        volume: name("db"),
        offset: 0,
        bytes: 11,
    });
    let shown = desk.answer(id);
    assert!(shown.contains("firstsecond"), "{shown}");
}

#[test]
fn a_list_is_that_of_who_asked_whatever_others_do_meanwhile() {
    let mut desk = Desk::new(Kind::Object);
    let id = desk.put("alpha");
    desk.answer(id);
    let listed = desk.start(Wish::List {
        volume: name("db"),
        prefix: Key::cut_from(""),
    });
    let other = desk.put("beta");
    desk.answer(other);
    let shown = desk.answer(listed);
    assert!(
        shown.contains("alpha") && !shown.contains("beta"),
        "{shown}"
    );
}

#[test]
fn who_wants_everything_read_is_told_what_was_found() {
    let mut desk = Desk::new(Kind::Block);
    let id = desk.write(0, "x");
    desk.answer(id);
    let (first, second) = (desk.start(Wish::Scrub), desk.start(Wish::Scrub));
    // Who has gone leaves it running.
    drop(first);
    let shown = desk.answer(second);
    assert!(shown.contains("state ended"), "{shown}");
    assert!(desk.world.volumes.view().scrubbed.is_some());
}

#[test]
fn of_many_who_store_keys_everybody_has_a_turn() {
    let mut desk = Desk::new(Kind::Object);
    let mut waiting = [0, 1, 2, 3].map(|client| (desk.put(&format!("{client}")), 0));
    for _ in 0..100_000 {
        for (client, (id, answered)) in waiting.iter_mut().enumerate() {
            if desk.look(id).is_some() {
                *answered += 1;
                *id = desk.put(&format!("{client}"));
            }
        }
        if waiting.iter().any(|(_, answered)| *answered == 20) {
            break;
        }
        desk.world.step();
        desk.world.happen();
    }
    let answers = waiting.map(|(_, answered)| answered);
    assert!(answers.iter().all(|count| *count >= 19), "{answers:?}");
}
