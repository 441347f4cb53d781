//! Keeps machines, zones and rules on the disk in use, for the next boot.
//!
//! All of it goes to the log as one list in several parts; the newest list that is there whole counts.

use super::Guests;
use super::guest::{Afterwards, Body};
use super::launch::Launch;
use super::settings::Settings;
use crate::base::disk::SECTOR_BYTES;
use crate::base::log::Level;
use crate::base::subject::Subject;
use crate::base::time::{Duration, Instant};
use crate::storage::Storage;
use crate::subsystem::{Around, Failure, LogArea};
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

pub const LOG: LogArea = LogArea::small("machines", 24, 1);
const PART_BYTES: usize = 4096;
/// Bits in the first byte of a part.
const FIRST: u8 = 1;
const LAST: u8 = 2;
/// A script of many changes does not write the list for each.
const WRITE_EVERY: Duration = Duration::from_millis(250);
/// The log must hold the old list until the new one is whole, and gives up a part of itself at a time.
const LISTS_IN_LOG: u64 = 4;

#[derive(Serialize, Deserialize)]
enum Item {
    Zone {
        name: String,
        parent: String,
    },
    Machine {
        name: String,
        words: Vec<String>,
        is_on: bool,
    },
    Rules {
        of: String,
        lines: Vec<String>,
    },
}

#[derive(Default)]
pub struct Kept {
    pub is_changed: bool,
    /// The log is open, and its list was taken over.
    is_known: bool,
    not_before: Instant,
    unwritten: VecDeque<Vec<u8>>,
    partial: Option<Vec<u8>>,
    newest: Option<Vec<u8>>,
}

impl Kept {
    fn learn(&mut self, record: &[u8]) {
        let Some((marks, part)) = record.split_first() else {
            return;
        };
        if marks & FIRST != 0 {
            self.partial = Some(Vec::new());
        }
        if let Some(list) = &mut self.partial {
            list.extend_from_slice(part);
            if marks & LAST != 0 {
                self.newest = self.partial.take();
            }
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        (self.is_changed && self.is_known && self.unwritten.is_empty()).then_some(self.not_before)
    }

    pub fn is_safe(&self, around: &Around) -> bool {
        let log = around
            .get::<Storage>()
            .home
            .logs()
            .map(|logs| logs.get(&LOG));
        !self.is_known
            || !self.is_changed && self.unwritten.is_empty() && log.is_none_or(|it| it.is_safe())
    }
}

impl Guests {
    pub(super) fn keep(&mut self, around: &mut Around) {
        let now = around.now();
        around.with(|storage: &mut Storage, around| {
            let log = storage.step_log(&LOG, now, &mut |_, record| self.kept.learn(record));
            let Some(log) = log.filter(|it| it.is_open()) else {
                self.kept.is_known = false;
                return self.kept.unwritten.clear();
            };
            if !core::mem::replace(&mut self.kept.is_known, true) {
                self.take_over(around);
            }
            if self.kept.next_deadline().is_some_and(|due| due <= now) {
                (self.kept.is_changed, self.kept.not_before) = (false, now + WRITE_EVERY);
                let (list, view) = (self.list(), log.view());
                if list.len() as u64 * view.copies * LISTS_IN_LOG
                    > view.area_sectors * SECTOR_BYTES as u64
                {
                    return around.note(
                        Level::Error,
                        "vm",
                        format_args!("the disk is too small to keep so many machines and rules"),
                    );
                }
                let last = list.len().saturating_sub(1) / PART_BYTES;
                let marks = |index| [u8::from(index == 0) * FIRST + u8::from(index == last) * LAST];
                self.kept.unwritten = list
                    .chunks(PART_BYTES)
                    .enumerate()
                    .map(|(index, part)| [&marks(index), part].concat())
                    .collect();
            }
            // What a busy log does not take is tried again in the next tick.
            while self
                .kept
                .unwritten
                .front()
                .is_some_and(|part| log.append_newest(part).is_ok())
            {
                self.kept.unwritten.pop_front();
                self.desk.has_asked = true;
            }
        });
    }

    /// Parents come before their children, as they were created.
    fn list(&self) -> Vec<u8> {
        let zones = self
            .zones
            .all
            .iter()
            .cloned()
            .map(|(name, parent)| Item::Zone { name, parent });
        let machines = self.all.iter().map(|guest| Item::Machine {
            name: guest.settings.name.to_string(),
            words: guest.settings.words.clone(),
            is_on: match &guest.body {
                Body::On(running) => !running.has_moved && !running.is_paused,
                body => matches!(
                    body,
                    Body::Starting(_) | Body::Clearing(_, Afterwards::Restart)
                ),
            },
        });
        let rules = self.zones.rules.iter().map(|(of, rules)| Item::Rules {
            of: of.clone(),
            lines: rules.iter().map(ToString::to_string).collect(),
        });
        postcard::to_allocvec(&zones.chain(machines).chain(rules).collect::<Vec<_>>())
            .unwrap_or_default()
    }

    /// Adds what the disk has and this node does not.
    fn take_over(&mut self, around: &Around) {
        let has_own = !self.all.is_empty() || !self.zones.all.is_empty();
        let items = self
            .kept
            .newest
            .take()
            .and_then(|list| postcard::from_bytes::<Vec<Item>>(&list).ok());
        for item in items.into_iter().flatten() {
            if let Err(failure) = self.add_item(around.now(), item) {
                around.note(
                    Level::Warn,
                    "vm",
                    format_args!("not restored: {}", failure.text),
                );
            }
        }
        self.kept.is_changed = has_own;
    }

    fn add_item(&mut self, now: Instant, item: Item) -> Result<(), Failure> {
        match item {
            Item::Zone { name, .. } | Item::Machine { name, .. }
                if self.parent_of(&name).is_some() => {}
            Item::Rules { of, .. } if self.zones.rules.contains_key(&of) => {}
            Item::Zone { name, parent } => self.add_zone(&name, &parent)?,
            Item::Machine { name, words, is_on } => {
                self.add(now, Settings::parse(&name, &words)?)?;
                if is_on {
                    self.find(&name)?.body = Body::Starting(Launch::new(Subject::KERNEL, None));
                }
            }
            Item::Rules { of, lines } => self.add_rules(now, &of, &lines)?,
        }
        Ok(())
    }
}
