//! Tests of the conditions under which alerts fire and resolve.

use super::rule::{AlertRule, Severity};
use super::{ALERT_RULES_MAX, ALERT_SERIES_MAX};
use super::{AlertEvaluator, EVALUATION_INTERVAL, RuleOrigin};
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Labels, Measurement, Value};
use rayos_base::time::{Duration, Instant};
use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

type Synthetic<'a> = (&'static str, Labels<'a>, Value<'a>);

/// Evaluates synthetic measurements every five seconds.
struct Rig {
    watcher: AlertEvaluator,
    now: Instant,
    events: Vec<String>,
}

impl Rig {
    fn new(rules: &[&str]) -> Self {
        let mut rig = Self {
            watcher: AlertEvaluator::default(),
            now: Instant::ZERO + Duration::from_secs(100),
            events: Vec::new(),
        };
        rules.iter().for_each(|rule| rig.add(rule));
        rig
    }

    fn add(&mut self, rule: &str) {
        let rule = AlertRule::parse(rule).unwrap();
        let added = self.watcher.add(rule, RuleOrigin::Added, &mut |_, _| {});
        assert_eq!(added, Ok(()), "{}", self.watcher.rules().len());
    }

    /// Runs one evaluation; returns its events.
    fn evaluate(&mut self, measured: &[Synthetic<'_>]) -> Vec<String> {
        self.now = self.now + EVALUATION_INTERVAL;
        self.watcher.begin_evaluation(self.now);
        for (name, labels, value) in measured {
            self.watcher.record(&Measurement {
                name,
                help: "",
                value: *value,
                labels,
            });
        }
        let mut events = Vec::new();
        self.watcher.end_evaluation(self.now, &mut |event, _| {
            let reading = event.reading.map_or("unknown".into(), |it| it.to_string());
            let change = event.change.name();
            let severity = event.severity.name();
            let silent = if event.is_silent { " silently" } else { "" };
            let labels = &event.labels;
            events.push(
                format!("{change}{silent} {severity} {reading} {labels}")
                    .trim_end()
                    .into(),
            );
        });
        self.events.extend(events.iter().cloned());
        events
    }

    /// Runs `evaluations` evaluations with a constant gauge.
    fn level(&mut self, evaluations: usize, level: u64) -> Vec<String> {
        let evaluations =
            (0..evaluations).flat_map(|_| self.evaluate(&[("a", &[], Value::Gauge(level))]));
        evaluations.collect()
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn an_alert_fires_when_it_has_lasted_and_ends_when_it_has_been_quiet() {
    let mut rig = Rig::new(&["r a > 5 for 10s quiet 15s"]);
    assert_eq!(rig.level(1, 5), NOTHING);
    assert_eq!(rig.level(2, 6), NOTHING);
    assert_eq!(rig.watcher.alerts().count(), 1);
    assert_eq!(rig.level(1, 7), ["firing warning 7"]);
    assert_eq!(rig.level(9, 7), NOTHING);
    assert_eq!(rig.level(3, 5), NOTHING);
    assert_eq!(rig.level(1, 5), ["resolved warning 5"]);
    assert_eq!(rig.watcher.alerts().count(), 0);
}

#[test]
fn a_value_that_flaps_makes_one_alert_or_none() {
    let mut rig = Rig::new(&["r a > 5 for 10s quiet 15s"]);
    for _ in 0..50 {
        rig.level(2, 9);
        rig.level(1, 1);
    }
    assert_eq!(rig.events, NOTHING);
    rig.level(3, 9);
    for _ in 0..50 {
        rig.level(1, 9);
        rig.level(3, 1);
    }
    assert_eq!(rig.events, ["firing warning 9"]);
}

#[test]
fn an_alert_keeps_firing_inside_the_hysteresis_band() {
    let mut rig = Rig::new(&["r a > 80 until 50 quiet 0s"]);
    assert_eq!(rig.level(1, 81), ["firing warning 81"]);
    assert_eq!(rig.level(30, 51), NOTHING);
    assert_eq!(rig.level(1, 50), ["resolved warning 50"]);
    assert_eq!(rig.level(30, 80), NOTHING);
}

#[test]
fn a_ratio_uses_the_total_with_the_same_label() {
    let mut rig = Rig::new(&["r used > 90% of capacity"]);
    let one: Labels<'_> = &[("limit", "ONE")];
    let two: Labels<'_> = &[("limit", "TWO")];
    let events = rig.evaluate(&[
        ("used", one, Value::Gauge(91)),
        ("capacity", one, Value::Gauge(100)),
        ("capacity", two, Value::Gauge(1000)),
        ("used", two, Value::Gauge(91)),
    ]);
    assert_eq!(events, ["firing warning 91% limit=ONE"]);

    let mut rig = Rig::new(&["r free < 10% of total"]);
    let total = ("total", &[] as Labels<'_>, Value::Gauge(1000));
    assert_eq!(
        rig.evaluate(&[("free", &[], Value::Gauge(100)), total]),
        NOTHING
    );
    assert_eq!(
        rig.evaluate(&[total, ("free", &[], Value::Gauge(99))]),
        ["firing warning 9.9%"]
    );

    // Without a denominator there is no ratio.
    let mut rig = Rig::new(&["r free < 10% of total"]);
    assert_eq!(rig.evaluate(&[("free", &[], Value::Gauge(0))]), NOTHING);
    assert_eq!(
        rig.evaluate(&[
            ("free", &[], Value::Gauge(0)),
            ("total", &[], Value::Gauge(0))
        ]),
        NOTHING
    );
}

#[test]
fn counter_ratios_use_the_increase_since_the_last_evaluation() {
    let mut rig = Rig::new(&["r slow > 10% of all quiet 0s"]);
    let mut evaluate = |slow, all| {
        let slow = Value::Counter(slow);
        let all = Value::Counter(all);
        rig.evaluate(&[("slow", &[], slow), ("all", &[], all)])
    };
    assert_eq!(evaluate(900, 1000), NOTHING);
    assert_eq!(evaluate(910, 1100), NOTHING);
    assert_eq!(evaluate(921, 1200), ["firing warning 11%"]);
    assert_eq!(evaluate(921, 1300), ["resolved warning 0%"]);
    let mut rig = Rig::new(&["r busy > 95% of uptime"]);
    let mut evaluate = |busy, up| {
        let [busy, up] = [busy, up].map(Duration::from_secs);
        rig.evaluate(&[
            ("busy", &[], Value::TimeCounter(busy)),
            ("uptime", &[], Value::TimeGauge(up)),
        ])
    };
    assert_eq!(evaluate(0, 1000), NOTHING);
    assert_eq!(evaluate(5, 1005), ["firing warning 100%"]);
}

#[test]
fn a_rate_survives_a_counter_reset() {
    let mut rig = Rig::new(&["r a > 10/s quiet 0s"]);
    let mut evaluate = |count| rig.evaluate(&[("a", &[], Value::Counter(count))]);
    // Counts from before the first evaluation have no known rate.
    assert_eq!(evaluate(1_000_000), NOTHING);
    assert_eq!(evaluate(1_000_050), NOTHING);
    assert_eq!(evaluate(20), NOTHING);
    assert_eq!(evaluate(75), ["firing warning 11/s"]);
    assert_eq!(evaluate(0), ["resolved warning 0/s"]);
}

#[test]
fn an_unused_counter_needs_no_series_and_its_first_event_counts() {
    let mut rig = Rig::new(&["r a > 0/s"]);
    let zero = ("a", &[("disk", "0")] as Labels<'_>, Value::Counter(0));
    assert_eq!(rig.evaluate(&[zero]), NOTHING);
    assert_eq!(rig.evaluate(&[zero]), NOTHING);
    let events = rig.evaluate(&[("a", &[("disk", "0")], Value::Counter(1))]);
    assert_eq!(events, ["firing warning 0.2/s disk=0"]);
}

#[test]
fn latency_is_the_mean_since_the_last_evaluation() {
    let mut rig = Rig::new(&["r a > 20ms quiet 10s"]);
    let mut times = Histogram::default();
    let mut evaluate = |millis: &[u64]| {
        millis
            .iter()
            .for_each(|millis| times.add(Duration::from_millis(*millis)));
        rig.evaluate(&[("a", &[], Value::Distribution(&times))])
    };
    assert_eq!(evaluate(&[900, 900]), NOTHING);
    assert_eq!(evaluate(&[10, 25]), NOTHING);
    assert_eq!(evaluate(&[20, 21]), ["firing warning 20.5 ms"]);
    // An interval without events has no latency, so no alert fires.
    assert_eq!(evaluate(&[]), NOTHING);
    assert_eq!(evaluate(&[]), NOTHING);
    assert_eq!(evaluate(&[]), ["resolved warning unknown"]);
}

#[test]
fn a_vanished_metric_resolves_its_alert_and_frees_its_series() {
    let mut rig = Rig::new(&["r a > 5 quiet 10s", "gone a absent for 10s quiet 0s"]);
    assert_eq!(rig.level(1, 9), ["firing warning 9"]);
    assert_eq!(rig.evaluate(&[]), NOTHING);
    assert_eq!(rig.evaluate(&[]), NOTHING);
    let mut events = rig.evaluate(&[]);
    events.sort();
    assert_eq!(
        events,
        ["firing warning unknown", "resolved warning unknown"]
    );
    assert_eq!(rig.level(1, 1), ["resolved warning unknown"]);
    rig.evaluate(&[]);
    let mut used = Vec::new();
    rig.watcher.visit_usages(&mut |usage| used.push(usage.used));
    assert_eq!(used, [Some(2), Some(1)]);
}

#[test]
fn a_time_jump_neither_fires_nor_resolves() {
    let mut rig = Rig::new(&["r a > 5 for 1m quiet 1m"]);
    rig.level(1, 9);
    rig.now = rig.now + Duration::from_secs(86_400);
    assert_eq!(rig.level(11, 9), NOTHING);
    assert_eq!(rig.level(2, 9), ["firing warning 9"]);
    rig.level(1, 1);
    rig.now = rig.now + Duration::from_secs(86_400);
    assert_eq!(rig.level(12, 1), NOTHING);
    assert_eq!(rig.level(1, 1), ["resolved warning 1"]);
    // After the clock jumps backwards, evaluation continues but yields no rate.
    let mut rig = Rig::new(&["r a > 1/s"]);
    rig.evaluate(&[("a", &[], Value::Counter(1))]);
    rig.now = Instant::ZERO;
    assert_eq!(rig.evaluate(&[("a", &[], Value::Counter(9_999))]), NOTHING);
    assert_eq!(rig.evaluate(&[("a", &[], Value::Counter(9_999))]), NOTHING);
}

#[test]
fn an_unacknowledged_alert_escalates_once() {
    let mut rig = Rig::new(&["r a > 5 info critical after 10s"]);
    assert_eq!(rig.level(1, 9), ["firing info 9"]);
    assert_eq!(rig.level(9, 9), ["escalated critical 9"]);
    assert_eq!(rig.watcher.firing_count(Severity::Critical), 1);
    let mut rig = Rig::new(&["r a > 5 info critical after 10s"]);
    rig.level(1, 9);
    assert_eq!(rig.watcher.acknowledge("r"), 1);
    assert_eq!(rig.level(9, 9), NOTHING);
    assert_eq!(rig.watcher.acknowledge("x"), 0);
}

#[test]
fn a_silenced_rule_notifies_only_after_the_silence() {
    let mut rig = Rig::new(&["r a > 5 quiet 0s critical after 5s"]);
    rig.watcher
        .set_silences(|_| Some(rig.now + Duration::from_secs(30)));
    assert_eq!(rig.level(1, 9), ["firing silently warning 9"]);
    assert_eq!(rig.level(1, 1), ["resolved silently warning 1"]);
    assert_eq!(rig.level(3, 9), ["firing silently warning 9"]);
    assert_eq!(rig.level(1, 9), ["escalated critical 9"]);
    // If an alert was announced, its resolution is announced too, even while the rule is silenced.
    rig.watcher
        .set_silences(|_| Some(rig.now + Duration::from_secs(30)));
    assert_eq!(rig.level(1, 1), ["resolved critical 1"]);
}

#[test]
fn a_full_table_counts_rejections_and_keeps_working() {
    let names: Vec<String> = (0..ALERT_SERIES_MAX + 9)
        .map(|index| index.to_string())
        .collect();
    let labels: Vec<_> = names.iter().map(|name| [("disk", name.as_str())]).collect();
    let measurements = |level| {
        labels
            .iter()
            .map(move |it| ("a", &it[..], Value::Gauge(level)))
    };
    let mut rig = Rig::new(&["r a > 5 quiet 0s"]);

    assert_eq!(
        rig.evaluate(&measurements(9).collect::<Vec<_>>()).len(),
        ALERT_SERIES_MAX
    );
    let mut usages = Vec::new();
    rig.watcher.visit_usages(&mut |usage| usages.push(*usage));
    assert_eq!(usages[1].refused, Some(9));

    assert_eq!(
        rig.evaluate(&measurements(1).collect::<Vec<_>>()).len(),
        ALERT_SERIES_MAX
    );

    for index in 1..ALERT_RULES_MAX {
        rig.add(&format!("r{index} a > 5"));
    }
    let more = AlertRule::parse("more a > 5").unwrap();
    assert!(
        rig.watcher
            .add(more, RuleOrigin::Added, &mut |_, _| {})
            .is_err()
    );

    // Replacing a rule needs no free slot.
    rig.add("r7 a > 6");
}

#[test]
fn a_rule_that_is_removed_ends_its_alerts() {
    let mut rig = Rig::new(&["r a > 5", "other a > 5"]);
    rig.level(1, 9);
    let mut events = Vec::new();
    let removed = rig
        .watcher
        .remove("r", &mut |event, _| events.push(event.change.name()));
    assert_eq!((removed, events), (true, std::vec!["resolved"]));
    assert_eq!(rig.watcher.alerts().count(), 1);
    assert!(!rig.watcher.remove("r", &mut |_, _| {}));
}

#[test]
fn jitter_does_not_delay_an_alert_by_an_interval() {
    let mut rig = Rig::new(&["high a > 1 for 10s"]);
    assert!(rig.level(2, 5).is_empty());
    rig.now = Instant::from_nanos(rig.now.as_nanos() - 1_000_000);
    assert_eq!(rig.level(1, 5).len(), 1);
}

#[test]
fn many_series_of_one_rule_starve_no_other() {
    let names = Vec::from_iter((0..ALERT_SERIES_MAX).map(|index| index.to_string()));
    let labels = Vec::from_iter(names.iter().map(|name| [("service", name.as_str())]));
    let mut rig = Rig::new(&["many a > 5 quiet 0s", "one b > 0 for 5s quiet 0s"]);
    let mut evaluate = |level, last: Synthetic<'static>| {
        let many = labels.iter().map(|it| ("a", &it[..], Value::Gauge(level)));
        let mut measured: Vec<Synthetic<'_>> = many.collect();
        measured.push(last);
        rig.evaluate(&measured)
    };
    evaluate(9, ("b", &[], Value::Gauge(1)));
    assert_eq!(
        evaluate(9, ("b", &[], Value::Gauge(1))),
        ["firing warning 1"]
    );
    // What is well takes no room.
    evaluate(1, ("b", &[], Value::Gauge(0)));
    assert_eq!(
        evaluate(1, ("a", &[], Value::Gauge(7))),
        ["firing warning 7"]
    );
}
