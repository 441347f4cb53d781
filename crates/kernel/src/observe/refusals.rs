//! Notices when a full table refuses or drops something.
//!
//! Each table gets a line in the log: the first at once, then at most one a minute.
//!
//! Every bounded table counts its refusals (`Usage::refused`). They are compared once a
//! second while the machine is awake, so that nothing is paid where packets pass.
//!
//! Limits: one entry for each name of a limit.

use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

use alloc::vec::Vec;
use core::fmt;

/// Which command shows more about limits whose names begin like this.
const SEE: [(&str, &str); 13] = [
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

const LOOK_EVERY: Duration = Duration::from_secs(1);
const TELL_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Refusals {
    entries: Vec<Refusal>,
    next_look: Instant,
    /// Something has happened since the last look.
    is_owed: bool,
}

/// What a table has refused since boot.
#[derive(Clone, Copy, Debug)]
pub struct Refusal {
    pub usage: Usage,
    pub count: u64,
    pub first_at: Instant,
    pub last_at: Instant,
    /// What the usages of this look add up to so far.
    sum: u64,
    told: u64,
    told_at: Option<Instant>,
}

impl Refusal {
    /// The command that shows more.
    pub fn see(&self) -> &'static str {
        let mut known = SEE.iter();
        let found = known.find(|(prefix, _)| self.usage.name.starts_with(prefix));
        found.map_or("limits", |(_, command)| command)
    }
}

/// A line for the log.
pub struct Notice<'a> {
    refusal: &'a Refusal,
    count: u64,
}

/// The name of a limit in plain words: `TCP_CONNECTIONS_MAX` is `tcp connections`.
pub struct Plain(pub &'static str);

impl Refusals {
    /// Says whether it is time to look. If not, `next_deadline` says when it will be.
    pub fn maybe_look(&mut self, now: Instant) -> bool {
        self.is_owed = now < self.next_look;
        if !self.is_owed {
            self.next_look = now + LOOK_EVERY;
            self.entries.iter_mut().for_each(|entry| entry.sum = 0);
        }
        !self.is_owed
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.is_owed.then_some(self.next_look)
    }

    /// Takes the usage of a table into account. A name may come more than once.
    pub fn on_usage(&mut self, now: Instant, usage: &Usage) {
        let refused = usage.refused.unwrap_or_default();
        let mut known = self.entries.iter_mut();
        if let Some(entry) = known.find(|entry| entry.usage.name == usage.name) {
            entry.sum += refused;
        } else if refused > 0 {
            self.entries.push(Refusal {
                usage: *usage,
                count: 0,
                first_at: now,
                last_at: now,
                sum: refused,
                told: 0,
                told_at: None,
            });
        }
    }

    /// Ends a look and hands out the lines that are due.
    pub fn tell(&mut self, now: Instant, write: &mut dyn FnMut(&Notice<'_>)) {
        for entry in &mut self.entries {
            if entry.sum > entry.count {
                (entry.count, entry.last_at) = (entry.sum, now);
            }
            let count = entry.count - entry.told;
            let is_due = entry.told_at.is_none_or(|at| now >= at + TELL_EVERY);
            if count > 0 && is_due {
                write(&Notice {
                    refusal: entry,
                    count,
                });
                (entry.told, entry.told_at) = (entry.count, Some(now));
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Refusal> {
        self.entries.iter()
    }
}

impl fmt::Display for Notice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let usage = &self.refusal.usage;
        let (name, capacity, see) = (Plain(usage.name), usage.capacity, self.refusal.see());
        let more = match self.refusal.told {
            0 => "",
            _ => " more",
        };
        let what = match usage.is_ring {
            true => "dropped",
            false => "refused",
        };
        let count = self.count;
        write!(
            f,
            "{name}: limit of {capacity} reached, {count}{more} {what}; see {see}"
        )
    }
}

impl fmt::Display for Plain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.0.strip_suffix("_MAX").unwrap_or(self.0).split('_');
        for (index, word) in words.enumerate() {
            if index > 0 {
                f.write_str(" ")?;
            }
            for letter in word.chars() {
                write!(f, "{}", letter.to_ascii_lowercase())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::{String, ToString};
    use std::vec::Vec;

    /// A second in which the tables report these refusals.
    fn look(refusals: &mut Refusals, second: u64, usages: &[Usage]) -> Vec<String> {
        let now = Instant::ZERO + Duration::from_secs(second);
        assert!(refusals.maybe_look(now));
        for usage in usages {
            refusals.on_usage(now, usage);
        }
        let mut lines = Vec::new();
        refusals.tell(now, &mut |notice| lines.push(notice.to_string()));
        lines
    }

    fn flows(refused: u64) -> Usage {
        Usage::of("FLOWS_MAX", 1024).refused(refused).ring()
    }

    #[test]
    fn the_first_refusal_is_told_at_once_and_the_others_once_a_minute() {
        let mut refusals = Refusals::default();
        assert!(look(&mut refusals, 0, &[flows(0)]).is_empty());
        assert_eq!(
            look(&mut refusals, 5, &[flows(3)]),
            ["flows: limit of 1024 reached, 3 dropped; see firewall flows"]
        );
        for second in 6..65 {
            assert!(look(&mut refusals, second, &[flows(second)]).is_empty());
        }
        assert_eq!(
            look(&mut refusals, 65, &[flows(64)]),
            ["flows: limit of 1024 reached, 61 more dropped; see firewall flows"]
        );
        // Nothing new: nothing to say.
        assert!(look(&mut refusals, 200, &[flows(64)]).is_empty());
        let at = |secs| Instant::ZERO + Duration::from_secs(secs);
        let entry = refusals.iter().next().unwrap();
        assert_eq!(
            (entry.count, entry.first_at, entry.last_at),
            (64, at(5), at(64))
        );
    }

    #[test]
    fn usages_of_one_name_are_added_and_tables_are_told_apart() {
        let mut refusals = Refusals::default();
        let other = |refused| Usage::of("TCP_CONNECTIONS_MAX", 9).refused(refused);
        let lines = look(&mut refusals, 0, &[flows(1), other(2), flows(3)]);
        assert_eq!(
            lines,
            [
                "flows: limit of 1024 reached, 4 dropped; see firewall flows",
                "tcp connections: limit of 9 reached, 2 refused; see net sockets",
            ]
        );
        assert!(look(&mut refusals, 70, &[flows(1), other(2), flows(3)]).is_empty());
    }

    #[test]
    fn every_hint_is_for_a_limit() {
        for (prefix, _) in SEE {
            let mut limits = rayos_base::limits::LIMITS.iter();
            assert!(
                limits.any(|limit| limit.name.starts_with(prefix)),
                "{prefix}"
            );
        }
    }

    #[test]
    fn an_idle_machine_is_woken_once_and_then_left_alone() {
        let mut refusals = Refusals::default();
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        assert!(refusals.maybe_look(at(0)));
        assert_eq!(refusals.next_deadline(), None);
        assert!(!refusals.maybe_look(at(10)));
        assert_eq!(refusals.next_deadline(), Some(at(1_000)));
        assert!(refusals.maybe_look(at(1_000)));
        assert_eq!(refusals.next_deadline(), None);
    }
}
