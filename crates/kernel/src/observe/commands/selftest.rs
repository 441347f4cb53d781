//! `selftest`: tests of the running machine.

use crate::subsystem::*;
use alloc::collections::VecDeque;
use rayos_base::digest::{Digest, sha256};
use rayos_base::job::Order;
use rayos_base::machine::{SelfTest, SelfTestError};
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::time::Duration;

const WAKE_UP_COUNT: Word = Word::Number {
    least: 1,
    most: WAKE_UPS_MAX,
};
const PREEMPTION_SECONDS: Word = Word::Number {
    least: 1,
    most: PREEMPTION_SECONDS_MAX,
};

const JOB_SECONDS: Word = Word::Number {
    least: 1,
    most: JOB_SECONDS_MAX,
};

pub const ROWS: Rows = &[command(
    Group::Machine,
    "selftest",
    "test the running machine",
    "Tests run in the background, one at a time, except jobs. COUNT defaults to 1000, SECONDS to 10.",
    actions! {
        "status" [] "show the progress of the last test", LOOK, look(status);
        "exceptions" [] "raise every exception and recover from it", ADMINISTER, change(exceptions);
        "wakeups" [optional("COUNT", WAKE_UP_COUNT)]
            "send wake-ups between cores and count lost ones", ADMINISTER, change(wake_ups);
        "preemption" [optional("SECONDS", PREEMPTION_SECONDS)]
            "preempt threads at random and check their registers and stacks",
            ADMINISTER, change(preemption);
        "jobs" [optional("SECONDS", JOB_SECONDS)]
            "keep all other cores busy with jobs and check their results", ADMINISTER, change(jobs);
    },
)];

pub const WAKE_UPS_MAX: u64 = 1_000_000;
const WAKE_UPS_DEFAULT: u64 = 1_000;
pub const PREEMPTION_SECONDS_MAX: u64 = 3_600;
const PREEMPTION_SECONDS_DEFAULT: u64 = 10;
const JOB_SECONDS_MAX: u64 = 50;
const JOB_SECONDS_DEFAULT: u64 = 10;
/// About what hashing `JOB_ROUNDS` digests takes.
const JOB_COST: Duration = Duration::from_millis(50);
const JOB: Order = Order::usual(JOB_COST);
const PATIENCE_SECONDS: u64 = 60;
const JOB_ROUNDS: usize = 50_000;

/// How far the test that was started last has come.
fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let view = around.machine.self_test();
    let name = match view.name {
        "" => Value::Text("none"),
        name => name.into(),
    };
    let first_failure = view.first_failure.map_or(Value::Text("none"), Value::Count);
    report
        .fields("self test")
        .value("test", name)
        .value("running", view.is_running)
        .count("passed", view.passed)
        .count("failed", view.failed)
        .value("first_failure", first_failure)
        .count("switches", view.switches);
    Ok(())
}

fn exceptions(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    start(SelfTest::Exceptions, around, report)
}

fn wake_ups(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let count = call.number(0).unwrap_or(WAKE_UPS_DEFAULT);
    start(SelfTest::WakeUps { count }, around, report)
}

fn preemption(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let seconds = call.number(0).unwrap_or(PREEMPTION_SECONDS_DEFAULT);
    start(SelfTest::Preemption { seconds }, around, report)
}

fn start(test: SelfTest, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let started = around.machine.start_self_test(test);
    started.map_err(SelfTestError::reason)?;
    report.text("").line("started; see selftest status");
    Ok(Then::Done)
}

/// A job more than cores, so that none of them waits for the next one.
fn jobs(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let seconds = call.number(0).unwrap_or(JOB_SECONDS_DEFAULT);
    let end = around.now() + Duration::from_secs(seconds);
    let limit = Duration::from_secs(seconds + PATIENCE_SECONDS);
    let count = around.cpu().cores.len();
    let mut answers = VecDeque::with_capacity(count);
    Ok(Then::wait(limit, async move |mut cx| {
        let (mut passed, mut failed) = (0_u64, 0_u64);
        let mut expected = None;
        loop {
            while answers.len() < count && cx.with(|around, _| around.now()) < end {
                answers.push_back(cx.with(|around, _| around.start_job(JOB, hash_often))?);
            }
            let Some(answer) = answers.pop_front() else {
                break;
            };
            match answer.await {
                Ok(digest) if digest == *expected.get_or_insert(digest) => passed += 1,
                _ => failed += 1,
            }
        }
        cx.show(|report| {
            let mut fields = report.fields("jobs");
            fields.count("passed", passed).count("failed", failed);
        });
        Ok(())
    }))
}

/// Not inlined, so that profiles name it.
#[inline(never)]
fn hash_often() -> Digest {
    (0..JOB_ROUNDS).fold(Digest::default(), |digest, _| sha256(&[&digest]))
}
