//! Turns the problems that `status` shows into alerts.
//!
//! A problem is a sentence and the command that shows more. The sentence changes with counts and errors, so the key
//! of the alert is made from the command and from the *subject*: the first clause of the sentence, without quantities.
//!
//! Limits: `PROBLEMS_MAX` problems, and `PROBLEMS_PER_NAME_MAX` of one name. Further ones wait.

use crate::alert::{ActiveAlert, AlertKey};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_monitoring::alert::rule::Severity;

/// The name of a problem's alert begins with this.
pub const PROBLEM_PREFIX: &str = "problem-";
/// A problem fires when it has been found in this many rounds, which take a minute. A boot, an election or a failover
/// is over by then.
const HOLD_ROUNDS: usize = 12;
/// A problem that usually ends by itself fires after this many rounds, which take an hour.
const LONG_HOLD_ROUNDS: usize = 60 * HOLD_ROUNDS;
/// A problem has ended when it has not been found in this many consecutive rounds.
const QUIET_ROUNDS: usize = 12;
const PROBLEMS_MAX: usize = 128;
const PROBLEMS_PER_NAME_MAX: usize = 16;
const SUBJECT_CHARS_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 240;

/// A problem as one round finds it.
pub struct FoundProblem {
    pub key: AlertKey,
    pub severity: Severity,
    pub summary: String,
    /// Whether the alert of a rule already tells of this problem or of its cause. The problem does not fire meanwhile.
    pub is_covered: bool,
    /// Whether the key is one of a few constant ones. Other problems of the same name cannot keep such a one waiting.
    pub has_fixed_key: bool,
    /// Whether the problem is part of ordinary operation, and needs the owner only if it lasts.
    pub is_usually_transient: bool,
}

impl FoundProblem {
    /// Describes a problem that `node` has found, and of which `command` shows more. The key belongs to that node.
    pub fn new(severity: Severity, text: &str, command: &str, node: u8) -> Self {
        let words = Vec::from_iter(command.split(' ').filter(|it| *it != "help"));
        let labels = match words[..] {
            // The label `service` lets the users of the service's project see the alert.
            ["schedule" | "cron", "show" | "logs", service] => format!("service={service}"),
            _ => format!("about={}", subject(text)),
        };
        let name = words[..words.len().min(2)].join("-");
        let text = shorten(text, TEXT_CHARS_MAX);
        Self {
            key: AlertKey {
                rule: format!("{PROBLEM_PREFIX}{name}"),
                labels,
                node: Some(node),
            },
            severity,
            summary: format!("{text}; see {command} on node {node}"),
            is_covered: false,
            has_fixed_key: false,
            is_usually_transient: false,
        }
    }
}

/// Returns the first clause of `text`, with `N` in place of each quantity.
fn subject(text: &str) -> String {
    let clause = text.split([';', ',']).next().unwrap_or_default();
    let clause = clause.split(": ").next().unwrap_or_default();

    let mut words = Vec::new();
    for word in clause.split(' ') {
        let is_identifier = matches!(words.last(), Some(&("node" | "shard" | "port")));
        if is_quantity(word) && !is_identifier {
            words.push("N");
        } else {
            words.push(word);
        }
    }
    shorten(&words.join(" "), SUBJECT_CHARS_MAX)
}

/// Whether `word` is like `3`, `5.7s` or `90%`. An IP or PCI address is not.
fn is_quantity(word: &str) -> bool {
    let number = word.trim_end_matches(|it: char| it.is_alphabetic() || it == '%');
    let digits = number.replacen('.', "", 1);
    !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit())
}

/// The text of a problem may quote a workload's error, so control characters are dropped as well.
fn shorten(text: &str, chars_max: usize) -> String {
    let printable = text.chars().filter(|it| !it.is_control());
    printable.take(chars_max).collect()
}

struct TrackedProblem {
    alert: ActiveAlert,
    /// When the problem was first found, or when it fired.
    since: Instant,
    /// The rounds in which the problem was found and not covered. A short gap does not reset this count, so a problem
    /// that comes and goes also fires.
    found_rounds: usize,
    /// The rounds since the problem was last found.
    absent_rounds: usize,
}

#[derive(Default)]
pub struct ProblemTracker {
    problems: SortedMap<AlertKey, TrackedProblem>,
}

impl ProblemTracker {
    /// Takes the problems of one round. Of several with one key, the first counts, so the worst must come first.
    pub fn update(&mut self, now: Instant, unix_secs: u64, found: Vec<FoundProblem>) {
        let mut counts = SortedMap::<String, usize>::new();
        for (key, tracked) in &mut self.problems {
            tracked.absent_rounds += 1;
            *counts.entry(key.rule.clone()).or_default() += 1;
        }

        for problem in found {
            if let Some(tracked) = self.problems.get_mut(&problem.key) {
                if tracked.absent_rounds > 0 {
                    tracked.on_found(now, unix_secs, problem);
                }
                continue;
            }

            let of_name = counts.entry(problem.key.rule.clone()).or_default();
            let name_has_room = problem.has_fixed_key || *of_name < PROBLEMS_PER_NAME_MAX;
            if name_has_room && self.problems.len() < PROBLEMS_MAX {
                *of_name += 1;
                let key = problem.key.clone();
                self.problems
                    .insert(key, TrackedProblem::new(now, unix_secs, problem));
            }
        }

        self.problems
            .retain(|_, tracked| tracked.absent_rounds < QUIET_ROUNDS);
    }

    /// Returns the pending and the firing problems. A pending one keeps an alert from before a reboot open.
    pub fn alerts(&self, now: Instant) -> impl Iterator<Item = ActiveAlert> {
        self.problems.values().map(move |tracked| ActiveAlert {
            for_ns: now.since(tracked.since).as_nanos(),
            ..tracked.alert.clone()
        })
    }

    pub fn acknowledge(&mut self, name: &str) {
        for alert in self.problems.values_mut().map(|it| &mut it.alert) {
            if alert.is_firing && alert.key.rule == name {
                alert.is_acknowledged = true;
            }
        }
    }
}

impl TrackedProblem {
    fn new(now: Instant, unix_secs: u64, problem: FoundProblem) -> Self {
        Self {
            alert: ActiveAlert {
                key: problem.key,
                severity: problem.severity,
                is_firing: false,
                is_muted: false,
                is_acknowledged: false,
                for_ns: 0,
                since_unix_secs: unix_secs,
                value: None,
                condition: "a problem of status".into(),
                summary: problem.summary,
            },
            since: now,
            found_rounds: 0,
            absent_rounds: 0,
        }
    }

    fn on_found(&mut self, now: Instant, unix_secs: u64, problem: FoundProblem) {
        self.absent_rounds = 0;
        self.alert.severity = problem.severity;
        self.alert.summary = problem.summary;

        if !problem.is_covered {
            self.found_rounds += 1;
        }

        let hold_rounds = if problem.is_usually_transient {
            LONG_HOLD_ROUNDS
        } else {
            HOLD_ROUNDS
        };
        if self.found_rounds >= hold_rounds && !self.alert.is_firing {
            self.alert.is_firing = true;
            self.alert.since_unix_secs = unix_secs;
            self.since = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(text: &str) -> FoundProblem {
        FoundProblem::new(Severity::Warning, text, "storage status", 1)
    }

    /// Returns the number of alerts that fire after the last round.
    fn run(
        tracker: &mut ProblemTracker,
        rounds: usize,
        find: impl Fn(usize) -> Vec<FoundProblem>,
    ) -> usize {
        for round in 0..rounds {
            tracker.update(Instant::ZERO, 0, find(round));
        }
        let alerts = tracker.alerts(Instant::ZERO);
        alerts.filter(|it| it.is_firing).count()
    }

    #[test]
    fn the_key_ignores_quantities_and_details_but_not_names() {
        for (text, expected) in [
            ("17 events were lost", "N events were lost"),
            (
                "disk0 takes 2.5s for 90% of it",
                "disk0 takes N for N of it",
            ),
            ("node 3 is down; start it", "node 3 is down"),
            ("wear of 00:01.0: at its limit", "wear of 00:01.0"),
            ("10.0.0.1 is\n slow,service=db", "10.0.0.1 is slow"),
        ] {
            assert_eq!(problem(text).key.labels, format!("about={expected}"));
        }
        let job = FoundProblem::new(Severity::Warning, "it failed", "cron show dump", 2);
        assert_eq!(
            job.key.to_string(),
            "problem-cron-show service=dump on node 2"
        );
    }

    #[test]
    fn a_blip_never_fires_and_a_problem_that_comes_and_goes_fires_once() {
        let tracker = &mut ProblemTracker::default();
        let twice = |_| vec![problem("slow: a"), problem("slow: b")];
        assert_eq!(run(tracker, HOLD_ROUNDS, twice), 0);
        run(tracker, QUIET_ROUNDS, |_| Vec::new());
        assert_eq!(tracker.alerts(Instant::ZERO).count(), 0);

        let flapping =
            |round| Vec::from_iter((round % 3 == 0).then(|| problem(&format!("{round} errors"))));
        assert_eq!(run(tracker, 3 * HOLD_ROUNDS + 1, flapping), 1);
        assert_eq!(run(tracker, QUIET_ROUNDS - 1, |_| Vec::new()), 1);
        assert_eq!(run(tracker, 1, |_| Vec::new()), 0);
    }

    #[test]
    fn a_covered_problem_neither_fires_nor_ends() {
        let tracker = &mut ProblemTracker::default();
        let covered = |_| {
            vec![FoundProblem {
                is_covered: true,
                ..problem("degraded")
            }]
        };
        assert_eq!(run(tracker, 100, covered), 0);
        assert_eq!(run(tracker, HOLD_ROUNDS, |_| vec![problem("degraded")]), 1);
        assert_eq!(run(tracker, 100, covered), 1);
    }

    #[test]
    fn a_usually_transient_problem_fires_only_if_it_lasts() {
        let tracker = &mut ProblemTracker::default();
        let transient = |_| {
            vec![FoundProblem {
                is_usually_transient: true,
                ..problem("updating")
            }]
        };
        assert_eq!(run(tracker, LONG_HOLD_ROUNDS, transient), 0);
        assert_eq!(run(tracker, 1, transient), 1);
    }

    #[test]
    fn a_flood_of_one_name_hides_no_other_problem() {
        let flood = |_| {
            let mut found = Vec::from_iter((0..1000).map(|it| problem(&format!("v{it} is bad"))));
            found.push(FoundProblem::new(Severity::Warning, "worn", "io", 1));
            found.push(FoundProblem {
                has_fixed_key: true,
                ..problem("the pool is almost full")
            });
            found
        };
        let firing = run(&mut ProblemTracker::default(), 20, flood);
        assert_eq!(firing, PROBLEMS_PER_NAME_MAX + 2);
    }
}
