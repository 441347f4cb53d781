//! When an alert fires, when it ends, and when it must do neither.

use crate::config::alert_rule::{Rule, Severity};
use crate::observe::monitor::series::Phase;
use crate::observe::monitor::watcher::{LOOK_EVERY, Origin, Watcher};
use crate::observe::monitor::{ALERT_RULES_MAX, ALERT_SERIES_MAX};
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Labels, Measurement, Value};
use rayos_base::time::{Duration, Instant};
use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

type Made<'a> = (&'static str, Labels<'a>, Value<'a>);

/// A watcher that looks every five seconds at what a test makes up.
struct Rig {
    watcher: Watcher,
    now: Instant,
    told: Vec<String>,
}

impl Rig {
    fn new(rules: &[&str]) -> Self {
        let mut rig = Self {
            watcher: Watcher::default(),
            now: Instant::ZERO + Duration::from_secs(100),
            told: Vec::new(),
        };
        rules.iter().for_each(|rule| rig.add(rule));
        rig
    }

    fn add(&mut self, rule: &str) {
        let rule = Rule::parse(rule).unwrap();
        let added = self
            .watcher
            .add(self.now, rule, Origin::Added, &mut |_, _| {});
        assert_eq!(added, Ok(()), "{}", self.watcher.watches().len());
    }

    /// One look; what it has changed.
    fn look(&mut self, measured: &[Made<'_>]) -> Vec<String> {
        self.now = self.now + LOOK_EVERY;
        assert!(self.watcher.maybe_begin(self.now));
        for (name, labels, value) in measured {
            self.watcher.take(&Measurement {
                name,
                help: "",
                value: *value,
                labels,
            });
        }
        let mut told = Vec::new();
        self.watcher.end(self.now, &mut |event, _| {
            let reading = event.reading.map_or("unknown".into(), |it| it.to_string());
            let (change, severity) = (event.change.name(), event.severity.name());
            let silent = if event.is_silent { " silently" } else { "" };
            let labels = &event.labels;
            told.push(
                format!("{change}{silent} {severity} {reading} {labels}")
                    .trim_end()
                    .into(),
            );
        });
        self.told.extend(told.iter().cloned());
        told
    }

    /// So many looks at one level.
    fn level(&mut self, looks: usize, level: u64) -> Vec<String> {
        let looks = (0..looks).flat_map(|_| self.look(&[("a", &[], Value::Level(level))]));
        looks.collect()
    }

    fn phases(&self) -> usize {
        let alerts = self.watcher.alerts();
        alerts
            .filter(|(_, series)| series.phase != Phase::Calm)
            .count()
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn an_alert_fires_when_it_has_lasted_and_ends_when_it_has_been_quiet() {
    let mut rig = Rig::new(&["r a > 5 for 10s quiet 15s"]);
    assert_eq!(rig.level(1, 5), NOTHING);
    assert_eq!(rig.level(2, 6), NOTHING);
    assert_eq!(rig.phases(), 1);
    assert_eq!(rig.level(1, 7), ["firing warning 7"]);
    assert_eq!(rig.level(9, 7), NOTHING);
    assert_eq!(rig.level(3, 5), NOTHING);
    assert_eq!(rig.level(1, 5), ["resolved warning 5"]);
    assert_eq!(rig.phases(), 0);
}

#[test]
fn a_value_that_flaps_makes_one_alert_or_none() {
    let mut rig = Rig::new(&["r a > 5 for 10s quiet 15s"]);
    for _ in 0..50 {
        rig.level(2, 9);
        rig.level(1, 1);
    }
    assert_eq!(rig.told, NOTHING);
    rig.level(3, 9);
    for _ in 0..50 {
        rig.level(1, 9);
        rig.level(3, 1);
    }
    assert_eq!(rig.told, ["firing warning 9"]);
}

#[test]
fn between_the_limit_and_its_end_an_alert_goes_on() {
    let mut rig = Rig::new(&["r a > 80 until 50 quiet 0s"]);
    assert_eq!(rig.level(1, 81), ["firing warning 81"]);
    assert_eq!(rig.level(30, 51), NOTHING);
    assert_eq!(rig.level(1, 50), ["resolved warning 50"]);
    assert_eq!(rig.level(30, 80), NOTHING);
}

#[test]
fn a_share_is_of_the_whole_with_the_same_label() {
    let mut rig = Rig::new(&["r used > 90% of capacity"]);
    let (one, two): (Labels<'_>, Labels<'_>) = (&[("limit", "ONE")], &[("limit", "TWO")]);
    let told = rig.look(&[
        ("used", one, Value::Level(91)),
        ("capacity", one, Value::Level(100)),
        ("capacity", two, Value::Level(1000)),
        ("used", two, Value::Level(91)),
    ]);
    assert_eq!(told, ["firing warning 91% limit=ONE"]);
    let mut rig = Rig::new(&["r free < 10% of total"]);
    let total = ("total", &[] as Labels<'_>, Value::Level(1000));
    assert_eq!(
        rig.look(&[("free", &[], Value::Level(100)), total]),
        NOTHING
    );
    assert_eq!(
        rig.look(&[total, ("free", &[], Value::Level(99))]),
        ["firing warning 9.9%"]
    );
    // Without a whole there is no share.
    let mut rig = Rig::new(&["r free < 10% of total"]);
    assert_eq!(rig.look(&[("free", &[], Value::Level(0))]), NOTHING);
    assert_eq!(
        rig.look(&[
            ("free", &[], Value::Level(0)),
            ("total", &[], Value::Level(0))
        ]),
        NOTHING
    );
}

#[test]
fn shares_of_counters_are_of_what_has_come_since_the_last_look() {
    let mut rig = Rig::new(&["r slow > 10% of all quiet 0s"]);
    let mut look = |slow, all| {
        let (slow, all) = (Value::Count(slow), Value::Count(all));
        rig.look(&[("slow", &[], slow), ("all", &[], all)])
    };
    assert_eq!(look(900, 1000), NOTHING);
    assert_eq!(look(910, 1100), NOTHING);
    assert_eq!(look(921, 1200), ["firing warning 11%"]);
    assert_eq!(look(921, 1300), ["resolved warning 0%"]);
    let mut rig = Rig::new(&["r busy > 95% of uptime"]);
    let mut look = |busy, up| {
        let [busy, up] = [busy, up].map(Duration::from_secs);
        rig.look(&[
            ("busy", &[], Value::Spent(busy)),
            ("uptime", &[], Value::Lasts(up)),
        ])
    };
    assert_eq!(look(0, 1000), NOTHING);
    assert_eq!(look(5, 1005), ["firing warning 100%"]);
}

#[test]
fn a_rate_survives_a_counter_that_starts_anew() {
    let mut rig = Rig::new(&["r a > 10/s quiet 0s"]);
    let mut look = |count| rig.look(&[("a", &[], Value::Count(count))]);
    // What was counted before the first look came at an unknown time.
    assert_eq!(look(1_000_000), NOTHING);
    assert_eq!(look(1_000_050), NOTHING);
    assert_eq!(look(20), NOTHING);
    assert_eq!(look(75), ["firing warning 11/s"]);
    assert_eq!(look(0), ["resolved warning 0/s"]);
}

#[test]
fn a_counter_that_was_never_used_takes_no_room_and_its_first_event_counts() {
    let mut rig = Rig::new(&["r a > 0/s"]);
    let zero = ("a", &[("disk", "0")] as Labels<'_>, Value::Count(0));
    assert_eq!(rig.look(&[zero]), NOTHING);
    assert_eq!(rig.look(&[zero]), NOTHING);
    let told = rig.look(&[("a", &[("disk", "0")], Value::Count(1))]);
    assert_eq!(told, ["firing warning 0.2/s disk=0"]);
}

#[test]
fn times_are_the_mean_of_what_was_done_since_the_last_look() {
    let mut rig = Rig::new(&["r a > 20ms quiet 10s"]);
    let mut times = Histogram::default();
    let mut look = |taken: &[u64]| {
        taken
            .iter()
            .for_each(|taken| times.add(Duration::from_millis(*taken)));
        rig.look(&[("a", &[], Value::Times(&times))])
    };
    assert_eq!(look(&[900, 900]), NOTHING);
    assert_eq!(look(&[10, 25]), NOTHING);
    assert_eq!(look(&[20, 21]), ["firing warning 20.5 ms"]);
    // Nothing was done, so nothing was slow.
    assert_eq!(look(&[]), NOTHING);
    assert_eq!(look(&[]), NOTHING);
    assert_eq!(look(&[]), ["resolved warning unknown"]);
}

#[test]
fn a_measurement_that_vanishes_ends_its_alert_and_gives_its_place_back() {
    let mut rig = Rig::new(&["r a > 5 quiet 10s", "gone a absent for 10s quiet 0s"]);
    assert_eq!(rig.level(1, 9), ["firing warning 9"]);
    assert_eq!(rig.look(&[]), NOTHING);
    assert_eq!(rig.look(&[]), NOTHING);
    let mut told = rig.look(&[]);
    told.sort();
    assert_eq!(told, ["firing warning unknown", "resolved warning unknown"]);
    assert_eq!(rig.level(1, 1), ["resolved warning unknown"]);
    rig.look(&[]);
    let mut used = Vec::new();
    rig.watcher.visit_usages(&mut |usage| used.push(usage.used));
    assert_eq!(used, [Some(2), Some(1)]);
}

#[test]
fn time_that_jumps_proves_nothing() {
    let mut rig = Rig::new(&["r a > 5 for 1m quiet 1m"]);
    rig.level(1, 9);
    rig.now = rig.now + Duration::from_secs(86_400);
    assert_eq!(rig.level(11, 9), NOTHING);
    assert_eq!(rig.level(2, 9), ["firing warning 9"]);
    rig.level(1, 1);
    rig.now = rig.now + Duration::from_secs(86_400);
    assert_eq!(rig.level(12, 1), NOTHING);
    assert_eq!(rig.level(1, 1), ["resolved warning 1"]);
    // Backwards: it goes on, and nothing has a rate.
    let mut rig = Rig::new(&["r a > 1/s"]);
    rig.look(&[("a", &[], Value::Count(1))]);
    rig.now = Instant::ZERO;
    assert_eq!(rig.look(&[("a", &[], Value::Count(9_999))]), NOTHING);
    assert_eq!(rig.look(&[("a", &[], Value::Count(9_999))]), NOTHING);
}

#[test]
fn an_alert_that_nobody_sees_to_becomes_critical_once() {
    let mut rig = Rig::new(&["r a > 5 info critical after 10s"]);
    assert_eq!(rig.level(1, 9), ["firing info 9"]);
    assert_eq!(rig.level(9, 9), ["escalated critical 9"]);
    assert_eq!(rig.watcher.firing(Severity::Critical), 1);
    let mut rig = Rig::new(&["r a > 5 info critical after 10s"]);
    rig.level(1, 9);
    assert_eq!(rig.watcher.acknowledge("r"), 1);
    assert_eq!(rig.level(9, 9), NOTHING);
    assert_eq!(rig.watcher.acknowledge("x"), 0);
}

#[test]
fn a_silenced_rule_tells_nobody_and_catches_up_behind_the_silence() {
    let mut rig = Rig::new(&["r a > 5 quiet 0s critical after 5s"]);
    assert!(rig.watcher.silence("r", rig.now + Duration::from_secs(30)));
    assert_eq!(rig.level(1, 9), ["firing silently warning 9"]);
    assert_eq!(rig.level(1, 1), ["resolved silently warning 1"]);
    assert_eq!(rig.level(3, 9), ["firing silently warning 9"]);
    assert_eq!(rig.level(1, 9), ["escalated critical 9"]);
    // Whoever knows of an alert hears of its end.
    rig.watcher.silence("r", rig.now + Duration::from_secs(30));
    assert_eq!(rig.level(1, 1), ["resolved critical 1"]);
    assert!(!rig.watcher.silence("x", rig.now));
}

#[test]
fn a_full_table_refuses_counts_and_goes_on() {
    let names: Vec<String> = (0..ALERT_SERIES_MAX + 9)
        .map(|index| index.to_string())
        .collect();
    let labels: Vec<_> = names.iter().map(|name| [("disk", name.as_str())]).collect();
    let made = |level| {
        labels
            .iter()
            .map(move |it| ("a", &it[..], Value::Level(level)))
    };
    let mut rig = Rig::new(&["r a > 5 quiet 0s"]);
    assert_eq!(
        rig.look(&made(9).collect::<Vec<_>>()).len(),
        ALERT_SERIES_MAX
    );
    let mut usages = Vec::new();
    rig.watcher.visit_usages(&mut |usage| usages.push(*usage));
    assert_eq!(usages[1].refused, Some(9));
    assert_eq!(
        rig.look(&made(1).collect::<Vec<_>>()).len(),
        ALERT_SERIES_MAX
    );
    for index in 1..ALERT_RULES_MAX {
        rig.add(&format!("r{index} a > 5"));
    }
    let more = Rule::parse("more a > 5").unwrap();
    assert!(
        rig.watcher
            .add(rig.now, more, Origin::Added, &mut |_, _| {})
            .is_err()
    );
    // One of the same name takes no room of its own.
    rig.add("r7 a > 6");
}

#[test]
fn a_rule_that_is_removed_ends_its_alerts() {
    let mut rig = Rig::new(&["r a > 5", "other a > 5"]);
    rig.level(1, 9);
    let mut told = Vec::new();
    let removed = rig
        .watcher
        .remove(rig.now, "r", &mut |event, _| told.push(event.change.name()));
    assert_eq!((removed, told), (true, std::vec!["resolved"]));
    assert_eq!(rig.phases(), 1);
    assert!(!rig.watcher.remove(rig.now, "r", &mut |_, _| {}));
}
