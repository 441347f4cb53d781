//! The notification log: what one receiver was last told of each alert.
//!
//! Entries carry Lamport timestamps, so that copies merge in any order and whatever the clocks say. A resolved entry
//! stays until its room is needed, because it overrules the firing one of a node that was away.
//! Marking an alert as owed keeps the timestamp, so whatever any node sends afterwards overrules the mark.

use crate::ALERT_NOTIFICATIONS_MAX;
use crate::alert::{ActiveAlert, AlertChange, AlertKey};
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_monitoring::alert::rule::Severity;
use serde::{Deserialize, Serialize};

const ENTRIES_MAX: usize = 2 * ALERT_NOTIFICATIONS_MAX;

/// Of two entries, the greater one holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogEntry {
    version: u64,
    pub is_firing: bool,
    /// Whether it has fired, and the receiver does not know.
    pub is_owed: bool,
    pub severity: Severity,
    pub since_unix_secs: u64,
}

impl LogEntry {
    /// Whether the receiver must be told of its end.
    const fn is_open(&self) -> bool {
        self.is_firing || self.is_owed
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct NotificationLog(SortedMap<AlertKey, LogEntry>);

impl NotificationLog {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn firing(&self) -> impl Iterator<Item = (&AlertKey, &LogEntry)> {
        self.0.iter().filter(|(_, entry)| entry.is_firing)
    }

    pub(crate) fn find_firing(&self, key: &AlertKey) -> Option<&LogEntry> {
        self.0.get(key).filter(|entry| entry.is_firing)
    }

    pub(crate) fn open(&self) -> impl Iterator<Item = (&AlertKey, &LogEntry)> {
        self.0.iter().filter(|(_, entry)| entry.is_open())
    }

    pub(crate) fn is_open(&self, key: &AlertKey) -> bool {
        self.0.get(key).is_some_and(LogEntry::is_open)
    }

    pub(crate) fn mark_owed(&mut self, alerts: &[&ActiveAlert]) {
        for alert in alerts {
            let entry = LogEntry {
                version: self.0.get(&alert.key).map_or(0, |entry| entry.version),
                is_firing: false,
                is_owed: true,
                severity: alert.severity,
                since_unix_secs: alert.since_unix_secs,
            };
            self.0.insert(alert.key.clone(), entry);
        }
        self.truncate(ENTRIES_MAX);
    }

    pub(crate) fn append(&mut self, changes: Vec<AlertChange>) {
        let newest = self.0.values().map(|entry| entry.version).max();
        for change in changes {
            let entry = LogEntry {
                version: newest.unwrap_or(0).saturating_add(1),
                is_firing: change.is_firing,
                is_owed: false,
                severity: change.severity,
                since_unix_secs: change.since_unix_secs,
            };
            self.0.insert(change.key, entry);
        }
        self.truncate(ENTRIES_MAX);
    }

    /// Returns whether `other` had news.
    pub(crate) fn merge(&mut self, other: Self) -> bool {
        let mut has_changed = false;
        for (key, entry) in other.0 {
            if self.0.get(&key).is_none_or(|own| *own < entry) {
                self.0.insert(key, entry);
                has_changed = true;
            }
        }
        self.truncate(ENTRIES_MAX);
        has_changed
    }

    /// Drops resolved entries first, and old ones before new ones.
    pub(crate) fn truncate(&mut self, count: usize) {
        if self.0.len() <= count {
            return;
        }
        let mut entries = Vec::from_iter(core::mem::take(&mut self.0));
        entries.sort_indirect_by_key(|(_, entry)| {
            Reverse((entry.is_firing, entry.is_owed, entry.version))
        });
        entries.truncate(count);
        self.0 = SortedMap::from_iter(entries);
    }
}
