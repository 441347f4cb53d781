//! Scores the threat monitor on attacks and benign workloads.
//!
//! Every run uses a fresh kernel with `threat=respond`. An attack counts as detected if the first event has an expected
//! sign and occurs after the attack began. Any event in a benign run is a false positive.

mod cases;
pub mod stage;

pub use cases::{ATTACKS, Case, HONEST};
use rayos_base::time::Duration;
use rayos_kernel::threats::ThreatResponse;
use stage::Stage;
use std::fmt::Write;
use std::ops::Range;

/// First seed for tuning thresholds; scoring uses separate seeds.
const TRAINING_FROM: u64 = 1;
const SCORED_FROM: u64 = 2001;
const DETECTION_GOAL_PERCENT: usize = 95;
const FALSE_GOAL_PERCENT: usize = 5;

/// The first event of a run.
#[derive(Debug)]
pub struct Detection {
    pub is_right: bool,
    /// Time since the attack began.
    pub after: Duration,
    /// Simulated time since the last evidence.
    pub took: Duration,
    pub response: ThreatResponse,
}

impl Case {
    pub fn run(&self, seed: u64) -> Option<Detection> {
        let mut stage = Stage::new(seed, "threat=respond debug=1");
        (self.play)(&mut stage);
        stage.wait(2000);
        let began = stage.began;
        let event = stage.events().next()?;
        Some(Detection {
            is_right: event.at >= began && event.sign.is_some_and(|it| self.signs.contains(&it)),
            after: event.at.since(began),
            took: event.latency,
            response: event.response,
        })
    }

    /// The runs that count: detections of an attack, or false positives.
    fn flagged(&self, seeds: Range<u64>) -> Vec<Detection> {
        let detections = seeds.filter_map(|seed| self.run(seed));
        detections
            .filter(|it| it.is_right || self.signs.is_empty())
            .collect()
    }
}

/// Builds the drill's result tables from 1 scored run per case or, if `long`, 2 training runs and 10 scored runs.
pub fn report(long: bool) -> String {
    let (training, scored) = if long { (2, 10) } else { (0, 1) };
    score(
        TRAINING_FROM..TRAINING_FROM + training,
        SCORED_FROM..SCORED_FROM + scored,
    )
}

fn score(training: Range<u64>, scored: Range<u64>) -> String {
    let (tried, runs) = (training.clone().count(), scored.clone().count());
    let (mut text, mut slowest) = (String::new(), Duration::ZERO);
    let tables = [
        ("attack", "detected", ATTACKS),
        ("honest use", "flagged", HONEST),
    ];
    let [detected, false_positives] = tables.map(|(title, verb, cases)| {
        row(
            &mut text,
            [title, "training", verb, "after", "response", ""],
        );
        let mut sum = 0;
        for case in cases {
            let trained = match tried {
                0 => "-".into(),
                _ => format!("{}/{tried}", case.flagged(training.clone()).len()),
            };
            let mut flagged = case.flagged(scored.clone());
            flagged.sort_by_key(|it| it.after);
            sum += flagged.len();
            slowest = flagged
                .iter()
                .map(|it| it.took)
                .fold(slowest, Duration::max);
            let median = flagged.get(flagged.len() / 2);
            let after = median.map_or("-".into(), |it| {
                format!("{:.1} s", it.after.as_millis() as f64 / 1e3)
            });
            let note = match (case.signs.is_empty(), flagged.len()) {
                (false, count) if count < runs => format!("MISSED: {}", case.weakness),
                (true, 1..) => format!("FALSE: {}", case.weakness),
                _ => String::new(),
            };
            let (count, response) = (
                format!("{}/{runs}", flagged.len()),
                median.map_or("-", |it| it.response.name()),
            );
            row(
                &mut text,
                [case.name, &trained, &count, &after, response, &note],
            );
        }
        text.push('\n');
        (sum, cases.len() * runs)
    });
    let is_met = detected.0 * 100 >= detected.1 * DETECTION_GOAL_PERCENT;
    let verdict = |is_met| match (runs, is_met) {
        (1, _) => "too few runs to tell; use --long",
        (_, true) => "met",
        (_, false) => "MISSED",
    };
    text += &total(
        "attacks detected",
        detected,
        ("at least", DETECTION_GOAL_PERCENT),
        verdict(is_met),
    );
    let is_met = false_positives.0 * 100 < false_positives.1 * FALSE_GOAL_PERCENT;
    text += &total(
        "false positives",
        false_positives,
        ("below", FALSE_GOAL_PERCENT),
        verdict(is_met),
    );
    let micros = slowest.as_micros();
    text + &format!(
        "from evidence to response: at most {micros} us of simulated time, in which a tick takes 1 us\n"
    )
}

fn row(text: &mut String, [name, training, scored, after, response, note]: [&str; 6]) {
    let line = format!("{name:36}{training:>8}{scored:>10}{after:>10}  {response:12}{note}");
    // Writing to a string cannot fail.
    let _ = writeln!(text, "{}", line.trim_end());
}

fn total(
    what: &str,
    (count, all): (usize, usize),
    (side, goal): (&str, usize),
    verdict: &str,
) -> String {
    let percent = count as f64 * 100.0 / all as f64;
    format!("{what}: {count} of {all}, {percent:.1} % (goal {side} {goal} %: {verdict})\n")
}
