//! Reports when a full table rejects or drops something.
//!
//! Rejections are logged per table: immediately the first time, then at most once a minute.
//!
//! Every bounded table counts its rejections (`Usage::refused`). The counts are polled once a second while the machine
//! is awake, which adds no cost to the packet path.
//!
//! Limits: one entry per limit name.

use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

use alloc::vec::Vec;
use core::fmt;

/// Maps the prefix of a limit's name to the command that shows details about that limit.
pub(crate) const DETAIL_COMMANDS: [(&str, &str); 13] = [
    ("FLOWS_", "firewall flows"),
    ("FIREWALL_RULES_", "firewall list"),
    ("FIREWALL_", "firewall status"),
    ("TCP_", "net sockets"),
    ("UDP_", "net sockets"),
    ("SERVICE_", "net services"),
    ("HTTP_", "api status"),
    ("API_", "api status"),
    ("NEIGHBOURS_", "net neighbours"),
    ("ROUTES_", "net routes"),
    ("INTERFACES_", "net interfaces"),
    ("THREADS_", "threads"),
    ("GRANTS_", "cap list"),
];

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct RejectionTracker {
    entries: Vec<LimitRejections>,
    next_check: Instant,
    /// Whether a tick has run since the last check, so that another check is needed.
    is_check_pending: bool,
}

/// A table's rejections since boot.
#[derive(Clone, Copy, Debug)]
pub struct LimitRejections {
    pub usage: Usage,
    pub count: u64,
    pub first_at: Instant,
    pub last_at: Instant,
    /// The rejections counted so far in the current check.
    sum: u64,
    logged: u64,
    logged_at: Option<Instant>,
}

impl LimitRejections {
    /// Returns the command that shows details about this table.
    pub fn detail_command(&self) -> &'static str {
        let mut known = DETAIL_COMMANDS.iter();
        let found = known.find(|(prefix, _)| self.usage.name.starts_with(prefix));
        found.map_or("limits", |(_, command)| command)
    }
}

/// A log message that reports a table's new rejections.
pub struct RejectionNotice<'a> {
    rejections: &'a LimitRejections,
    count: u64,
}

/// The name of a limit in plain words: `TCP_CONNECTIONS_MAX` is `tcp connections`.
pub(crate) struct LimitName(pub &'static str);

impl RejectionTracker {
    pub fn is_check_due(&self, now: Instant) -> bool {
        now >= self.next_check
    }

    /// Schedules a check through `next_deadline`.
    pub fn postpone_check(&mut self) {
        self.is_check_pending = true;
    }

    pub fn begin_check(&mut self, now: Instant) {
        self.is_check_pending = false;
        self.next_check = now + CHECK_INTERVAL;
        self.entries.iter_mut().for_each(|entry| entry.sum = 0);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.is_check_pending.then_some(self.next_check)
    }

    /// Adds a table's usage to the current check. Several tables may share one limit name.
    pub fn on_usage(&mut self, now: Instant, usage: &Usage) {
        let refused = usage.refused.unwrap_or_default();
        let mut known = self.entries.iter_mut();
        if let Some(entry) = known.find(|entry| entry.usage.name == usage.name) {
            entry.sum += refused;
        } else if refused > 0 {
            self.entries.push(LimitRejections {
                usage: *usage,
                count: 0,
                first_at: now,
                last_at: now,
                sum: refused,
                logged: 0,
                logged_at: None,
            });
        }
    }

    /// Ends a check and emits the log lines that are due.
    pub fn end_check(&mut self, now: Instant, write: &mut dyn FnMut(&RejectionNotice<'_>)) {
        for entry in &mut self.entries {
            if entry.sum > entry.count {
                entry.count = entry.sum;
                entry.last_at = now;
            }
            let count = entry.count - entry.logged;
            let is_due = entry.logged_at.is_none_or(|at| now >= at + LOG_INTERVAL);
            if count > 0 && is_due {
                write(&RejectionNotice {
                    rejections: entry,
                    count,
                });
                entry.logged = entry.count;
                entry.logged_at = Some(now);
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &LimitRejections> {
        self.entries.iter()
    }
}

impl fmt::Display for RejectionNotice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let usage = &self.rejections.usage;
        let name = LimitName(usage.name);
        let capacity = usage.capacity;
        let detail_command = self.rejections.detail_command();
        let more = match self.rejections.logged {
            0 => "",
            _ => " more",
        };
        let what = if usage.is_ring { "dropped" } else { "refused" };
        let count = self.count;
        write!(
            f,
            "{name}: limit of {capacity} reached, {count}{more} {what}; see {detail_command}"
        )
    }
}

impl fmt::Display for LimitName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.0.trim_suffix("_MAX");
        f.write_str(&name.replace('_', " ").to_ascii_lowercase())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::{String, ToString};
    use std::vec::Vec;

    /// Runs a check at `second` with these usages; returns the log lines.
    fn check(tracker: &mut RejectionTracker, second: u64, usages: &[Usage]) -> Vec<String> {
        let now = Instant::ZERO + Duration::from_secs(second);
        assert!(tracker.is_check_due(now));
        tracker.begin_check(now);
        for usage in usages {
            tracker.on_usage(now, usage);
        }
        let mut lines = Vec::new();
        tracker.end_check(now, &mut |notice| lines.push(notice.to_string()));
        lines
    }

    fn flows(refused: u64) -> Usage {
        Usage::of("FLOWS_MAX", 1024).refused(refused).evicting()
    }

    #[test]
    fn the_first_rejection_is_logged_at_once_and_later_ones_once_a_minute() {
        let mut tracker = RejectionTracker::default();
        assert!(check(&mut tracker, 0, &[flows(0)]).is_empty());
        assert_eq!(
            check(&mut tracker, 5, &[flows(3)]),
            ["flows: limit of 1024 reached, 3 dropped; see firewall flows"]
        );
        for second in 6..65 {
            assert!(check(&mut tracker, second, &[flows(second)]).is_empty());
        }
        assert_eq!(
            check(&mut tracker, 65, &[flows(64)]),
            ["flows: limit of 1024 reached, 61 more dropped; see firewall flows"]
        );
        // Nothing is logged without new rejections.
        assert!(check(&mut tracker, 200, &[flows(64)]).is_empty());
        let at = |secs| Instant::ZERO + Duration::from_secs(secs);
        let entry = tracker.iter().next().unwrap();
        assert_eq!(
            (entry.count, entry.first_at, entry.last_at),
            (64, at(5), at(64))
        );
    }

    #[test]
    fn usages_are_summed_per_limit_name() {
        let mut tracker = RejectionTracker::default();
        let other = |refused| Usage::of("TCP_CONNECTIONS_MAX", 9).refused(refused);
        let lines = check(&mut tracker, 0, &[flows(1), other(2), flows(3)]);
        assert_eq!(
            lines,
            [
                "flows: limit of 1024 reached, 4 dropped; see firewall flows",
                "tcp connections: limit of 9 reached, 2 refused; see net sockets",
            ]
        );
        assert!(check(&mut tracker, 70, &[flows(1), other(2), flows(3)]).is_empty());
    }

    #[test]
    fn an_idle_machine_is_woken_once_and_then_left_alone() {
        let mut tracker = RejectionTracker::default();
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        tracker.begin_check(at(0));
        assert_eq!(tracker.next_deadline(), None);
        assert!(!tracker.is_check_due(at(10)));
        tracker.postpone_check();
        assert_eq!(tracker.next_deadline(), Some(at(1_000)));
        assert!(tracker.is_check_due(at(1_000)));
        tracker.begin_check(at(1_000));
        assert_eq!(tracker.next_deadline(), None);
    }
}
