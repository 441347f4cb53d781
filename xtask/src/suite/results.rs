//! Counts the results of a run, estimates the time left, and writes the final report.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;

use super::nextest::Test;
use super::plan::Plan;
use super::record::Recorder;
use super::selection::QEMU_TESTS_PACKAGE;
use crate::progress::{self, format_duration};

const SLOWEST_SHOWN: usize = 10;

pub struct Results {
    /// Seconds that each test took when it last passed in its short form.
    history: BTreeMap<String, f64>,
    /// Seconds that each unfinished test is expected to take.
    pending: BTreeMap<Test, f64>,
    /// Total seconds that the finished tests were expected to take.
    expected_done: f64,
    finished: Vec<(Duration, Test)>,
    failed: Vec<Test>,
    pub recorder: Option<Recorder>,
}

impl Results {
    pub fn new(history: &Path) -> Results {
        let text = fs::read_to_string(history).unwrap_or_default();
        Results {
            history: serde_json::from_str(&text).unwrap_or_default(),
            pending: BTreeMap::new(),
            expected_done: 0.0,
            finished: Vec::new(),
            failed: Vec::new(),
            recorder: None,
        }
    }

    /// Adds a test that is going to run. If its duration is not known, the history gives an estimate.
    pub fn expect(&mut self, test: &Test, duration: Option<Duration>) {
        let known = duration.map(|duration| duration.as_secs_f64());
        let last = self.history.get(&test.to_string()).copied();
        let seconds = known.or(last).unwrap_or_else(|| typical_seconds(test));
        self.pending.insert(test.clone(), seconds);
    }

    pub fn record(&mut self, test: Test, is_passed: bool, time: Duration) {
        let Some(expected) = self.pending.remove(&test) else {
            return;
        };

        if let Some(recorder) = &mut self.recorder
            && let Err(error) = recorder.add(&test, is_passed, time)
        {
            progress::print(&format!("warning: {test} is not recorded: {error:#}"));
        }

        self.expected_done += expected;
        if is_passed {
            self.history.insert(test.to_string(), time.as_secs_f64());
        } else {
            self.failed.push(test.clone());
        }
        self.finished.push((time, test));
    }

    pub fn have_all_ended(&self) -> bool {
        self.pending.is_empty()
    }

    pub fn have_all_passed(&self) -> bool {
        self.failed.is_empty() && self.have_all_ended()
    }

    /// Keeps the times for the next run's estimate.
    pub fn save_timings(&self, history: &Path) -> anyhow::Result<()> {
        fs::write(history, serde_json::to_string_pretty(&self.history)?)
            .with_context(|| format!("cannot write {}", history.display()))
    }

    /// The text of the progress line.
    pub fn status(&self, elapsed: Duration) -> String {
        let done = self.finished.len();
        let mut text = format!("{done}/{}", done + self.pending.len());
        if !self.failed.is_empty() {
            text += &format!(", {} failed", self.failed.len());
        }
        if self.pending.len() == 1
            && let Some(test) = self.pending.keys().next()
        {
            // Omit the modules, which would fill the line.
            let name = test.name.rsplit("::").next().unwrap_or_default();
            return format!("{text}, running {name}");
        }

        // The estimate starts by assuming one test per core. It shifts to the observed pace as tests finish.
        const PRIOR_SECONDS: f64 = 60.0;
        let pace = (elapsed.as_secs_f64() + PRIOR_SECONDS)
            / (self.expected_done + PRIOR_SECONDS * super::cores() as f64);
        let left = Duration::try_from_secs_f64(self.pending.values().sum::<f64>() * pace);
        format!(
            "{text}, about {} left",
            format_duration(left.unwrap_or_default())
        )
    }

    /// Formats the final report: the slowest tests, the failures, the elapsed time, the reasons for skipping and, on
    /// the last line, the counts.
    pub fn report(mut self, plan: &Plan, elapsed: Duration) -> String {
        let mut text = String::from("\nslowest tests:\n");
        self.finished.sort_by(|one, other| other.cmp(one));
        for (time, test) in self.finished.iter().take(SLOWEST_SHOWN) {
            text += &format!("{:7.1} s  {test}\n", time.as_secs_f64());
        }
        if !self.failed.is_empty() {
            text += "\nfailed:\n";
            text.extend(self.failed.iter().map(|test| format!("  {test}\n")));
        }
        text += &format!("\nfinished in {}", format_duration(elapsed));
        if !self.pending.is_empty() {
            text += &format!("; {} did not run, and count as failed", self.pending.len());
        }
        let passed = self.finished.len() - self.failed.len();
        let failed = self.failed.len() + self.pending.len();
        let skipped = plan.skipped_count();
        let reasons = plan.skipped_lines();
        format!("{text}\n{reasons}{passed} passed, {failed} failed, {skipped} skipped")
    }
}

/// Returns a default duration for a test that has no recorded time.
fn typical_seconds(test: &Test) -> f64 {
    match test.package.as_str() {
        QEMU_TESTS_PACKAGE if test.is_interop() => 15.0,
        QEMU_TESTS_PACKAGE => 5.0,
        "rayos-sim" => 0.7,
        _ => 0.05,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::plan::Scope;
    use crate::suite::plan::tests::plan;
    use crate::workspace::TempDir;

    fn tests(count: u64) -> Vec<Test> {
        let test = |index| Test {
            package: "a".to_string(),
            name: format!("t{index}"),
        };
        (0..count).map(test).collect()
    }

    fn expecting(tests: &[Test], history: &Path) -> Results {
        let mut results = Results::new(history);
        for test in tests {
            results.expect(test, None);
        }
        results
    }

    #[test]
    fn the_report_has_the_ten_slowest_tests_and_counts_unfinished_ones_as_failed() {
        let tests = tests(13);
        let mut results = expecting(&tests, Path::new(""));
        for (seconds, test) in (0..12).zip(tests) {
            results.record(test, seconds != 0, Duration::from_secs(seconds));
        }
        let report = results.report(&plan(&[], Scope::default()), Duration::from_secs(61));
        assert!(
            report.starts_with("\nslowest tests:\n   11.0 s  a t11\n"),
            "{report}"
        );
        let end = "    2.0 s  a t2\n\nfailed:\n  a t0\n\n\
            finished in 1:01; 1 did not run, and count as failed\n11 passed, 2 failed, 0 skipped";
        assert!(report.ends_with(end), "{report}");
    }

    #[test]
    fn the_report_counts_skipped_tests_by_reason() {
        let names = ["short", "long", "m::long", "needs_gold::t"];
        let plan = plan(&names, Scope::default());
        let mut results = expecting(&plan.tests, Path::new(""));
        results.record(plan.tests[0].clone(), true, Duration::ZERO);
        assert!(results.have_all_passed());
        let report = results.report(&plan, Duration::ZERO);
        let end = [
            "    1 skipped: no gold",
            "    2 skipped: only in the long run; add --long or --ignored",
            "1 passed, 0 failed, 3 skipped",
        ];
        assert!(report.ends_with(&end.join("\n")), "{report}");
    }

    #[test]
    fn the_estimate_uses_the_times_of_the_last_run() {
        let scratch = TempDir::new().unwrap();
        let tests = tests(2);
        let history = scratch.path().join("times");
        let mut first = expecting(&tests, &history);
        assert_eq!(first.status(Duration::ZERO), "0/2, about 0:00 left");
        let time = Duration::from_secs_f64(90.5 * crate::suite::cores() as f64);
        first.record(tests[0].clone(), true, time);
        assert_eq!(first.status(time), "1/2, running t1");
        first.save_timings(&history).unwrap();
        let second = expecting(&tests, &history);
        assert_eq!(second.status(Duration::ZERO), "0/2, about 1:30 left");
    }
}
