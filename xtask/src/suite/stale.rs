//! `test --long --stale`: runs the long tests that have waited longest, within a time budget.
//!
//! nextest cannot be told to start no more tests, so it is called for one test at a time. Each test thus has the host
//! to itself, and its recorded duration predicts the next one.

use std::mem;
use std::time::Duration;

use super::nextest::Test;
use super::plan::Plan;
use super::record::{Checkout, Entry, Record, Run};
use crate::progress::format_duration;
use crate::table::Table;

const IS_CURRENT: &str = "passed already, and no file has changed since";
const NO_TIME: &str =
    "does not fit into the time that was left; run the command again, or raise --for";

/// Skips the tests that have passed with these very files, and sorts the others.
///
/// A failure ends a test's wait as a pass does; otherwise a test that always fails would always come first.
pub fn select(plan: &mut Plan, record: &Record, checkout: &Checkout) {
    let is_current = |test: &mut Test| {
        let entry = record.entry(test);
        let is_same = |pass: &Run| checkout.is_unchanged_since(&pass.commit);
        entry.failure.is_none() && entry.pass.as_ref().is_some_and(is_same)
    };
    for test in plan.tests.extract_if(.., is_current) {
        plan.skipped.entry(IS_CURRENT).or_default().push(test);
    }

    plan.tests
        .sort_by_key(|test| record.entry(test).last_time());
}

/// Calls `run_one` for each test that is expected to end in time, and skips the others.
///
/// A test without a recorded duration starts if any time is left.
pub fn run(
    plan: &mut Plan,
    record: &Record,
    time_left: impl Fn() -> Option<Duration>,
    mut run_one: impl FnMut(&Test) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    for test in mem::take(&mut plan.tests) {
        let duration = record.entry(&test).duration().unwrap_or_default();
        if time_left().is_some_and(|left| duration <= left) {
            run_one(&test)?;
            plan.tests.push(test);
        } else {
            plan.skipped.entry(NO_TIME).or_default().push(test);
        }
    }
    Ok(())
}

/// Formats the tests in the order in which they would run, and the reasons for skipping the others.
pub fn list(plan: &Plan, record: &Record) -> String {
    let describe = |run: &Option<Run>| match run {
        Some(run) => format!("{:.10} {}", run.time, run.commit),
        None => "-".to_string(),
    };

    let mut table = Table::new(["last pass", "failed since", "takes", "test"]);
    for test in &plan.tests {
        let entry @ Entry { pass, failure } = record.entry(test);
        let duration = entry.duration().map_or("-".to_string(), format_duration);
        table.add_row([
            describe(pass),
            describe(failure),
            duration,
            test.to_string(),
        ]);
    }
    format!("{table}{}", plan.skipped_lines())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::fs;
    use std::path::Path;

    use anyhow::ensure;

    use super::*;
    use crate::suite::plan::Scope;
    use crate::suite::plan::tests::{names, plan};
    use crate::suite::record::tests::{commit_all, record, recorder, repository, test};

    fn selected(tests: &[&str], record: &Record, root: &Path) -> Plan {
        let mut plan = plan(tests, Scope::default());
        select(&mut plan, record, &recorder(root, &[]).checkout);
        plan
    }

    #[test]
    fn tests_without_a_result_come_first_and_one_that_failed_waits_its_turn() {
        let record = record(&[
            "a always_fails - - - 2027-03 c3 1",
            "a broke 2026-01 c0 1 2027-04 c4 1",
            "a newer 2027-02 c2 1 - - -",
            "a older 2027-01 c1 1 - - -",
        ]);
        let tests = ["always_fails", "broke", "newer", "older", "unknown"];
        let plan = selected(&tests, &record, repository().path());
        let expected = ["unknown", "older", "newer", "always_fails", "broke"];
        assert_eq!(names(&plan.tests), expected);
    }

    #[test]
    fn a_test_starts_only_if_it_can_end_in_time() {
        let record = record(&[
            "a first 2027 c 60 - - -",
            "a too_slow 2027 c 41 - - -",
            "a fits 2027 c 30 - - -",
        ]);
        let tests = ["first", "too_slow", "fits", "unknown", "too_late"];
        let mut plan = plan(&tests, Scope::default());

        let elapsed = Cell::new(Duration::ZERO);
        let time_left = || Duration::from_secs(100).checked_sub(elapsed.get());
        let run_one = |test: &Test| {
            let duration = record.entry(test).duration();
            elapsed.update(|time| time + duration.unwrap_or(Duration::from_secs(500)));
            Ok(())
        };
        run(&mut plan, &record, time_left, run_one).unwrap();

        assert_eq!(names(&plan.tests), ["first", "fits", "unknown"]);
        assert_eq!(names(&plan.skipped[NO_TIME]), ["too_slow", "too_late"]);
    }

    #[test]
    fn an_interrupted_run_is_continued_and_a_pass_holds_until_a_file_changes() {
        let repository = repository();
        let root = repository.path();
        let tests = ["fails", "passes", "interrupted", "waits"];
        let next_plan = || selected(&tests, &Record::load(root).unwrap(), root);

        let mut recorder = recorder(root, &tests);
        let run_one = |running: &Test| {
            ensure!(*running != test("interrupted"));
            recorder.add(running, *running == test("passes"), Duration::ZERO)
        };
        let time_left = || Some(Duration::MAX);
        run(&mut next_plan(), &Record::default(), time_left, run_one).unwrap_err();

        commit_all(root);
        let plan = next_plan();
        assert_eq!(names(&plan.tests), ["interrupted", "waits", "fails"]);
        assert_eq!(names(&plan.skipped[IS_CURRENT]), ["passes"]);

        fs::write(root.join("source"), "new").unwrap();
        commit_all(root);
        assert_eq!(next_plan().tests.len(), 4);
    }
}
