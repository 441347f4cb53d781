//! The machines, zones and rules that a node has again after a reboot.

use super::Guests;
use super::guest::{Afterwards, Body};
use super::launch::Launch;
use super::settings::Settings;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use serde::{Deserialize, Serialize};

pub const LIST: &str = "machines";

#[derive(Serialize, Deserialize)]
pub enum Item {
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

impl Guests {
    /// Parents come before their children, as they were created. The scheduler starts its own machines.
    pub(super) fn items(&self) -> impl Iterator<Item = Item> {
        let zones = self
            .zones
            .all
            .iter()
            .cloned()
            .map(|(name, parent)| Item::Zone { name, parent });
        let machines = self
            .all
            .iter()
            .filter(|it| !it.settings.is_scheduled)
            .map(|guest| Item::Machine {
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
        zones.chain(machines).chain(rules)
    }

    pub(super) fn add_item(&mut self, now: Instant, item: Item) -> Result<(), Failure> {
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
