//! Persists VMs, zones and rules across reboots.

use super::Guests;
use super::guest::{AfterStop, GuestPhase};
use super::launch::VmLaunch;
use super::settings::VmSettings;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use serde::{Deserialize, Serialize};

pub const LIST: &str = "machines";

#[derive(Serialize, Deserialize)]
pub enum SavedVmItem {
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
    /// The items to save, in creation order, so that parents precede their children. Omits VMs that the scheduler
    /// starts.
    pub(super) fn items(&self) -> impl Iterator<Item = SavedVmItem> {
        let zones = self
            .zones
            .all
            .iter()
            .cloned()
            .map(|(name, parent)| SavedVmItem::Zone { name, parent });
        let machines = self
            .all
            .iter()
            .filter(|it| !it.settings.is_scheduled)
            .map(|guest| SavedVmItem::Machine {
                name: guest.settings.name.to_string(),
                words: guest.settings.options.clone(),
                is_on: match &guest.phase {
                    GuestPhase::On(running) => !running.has_migrated && !running.is_paused,
                    body => matches!(
                        body,
                        GuestPhase::Starting(_) | GuestPhase::Clearing(_, AfterStop::Restart)
                    ),
                },
            });
        let rules = self
            .zones
            .rules
            .iter()
            .map(|(of, rules)| SavedVmItem::Rules {
                of: of.clone(),
                lines: rules.iter().map(ToString::to_string).collect(),
            });
        zones.chain(machines).chain(rules)
    }

    pub(super) fn add_item(&mut self, now: Instant, item: SavedVmItem) -> Result<(), Failure> {
        match item {
            SavedVmItem::Zone { name, .. } | SavedVmItem::Machine { name, .. }
                if self.parent_of(&name).is_some() => {}
            SavedVmItem::Rules { of, .. } if self.zones.rules.contains_key(&of) => {}
            SavedVmItem::Zone { name, parent } => self.add_zone(&name, &parent)?,
            SavedVmItem::Machine { name, words, is_on } => {
                self.add(now, VmSettings::parse(&name, &words)?)?;
                if is_on {
                    self.find(&name)?.phase =
                        GuestPhase::Starting(VmLaunch::new(Subject::KERNEL, None));
                }
            }
            SavedVmItem::Rules { of, lines } => self.add_rules(now, &of, &lines)?,
        }
        Ok(())
    }
}
