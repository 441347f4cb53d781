//! `selftest`: tests of the running machine.

use super::hardware_test;
use crate::subsystem::*;
use alloc::collections::VecDeque;
use rayos_base::digest::{Digest, sha256};
use rayos_base::job::JobOptions;
use rayos_base::machine::{SelfTest, SelfTestError};
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::time::Duration;

const WAKE_UP_COUNT: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: WAKE_UPS_MAX,
    },
)
.named("--count");
const PREEMPTION_SECONDS: Argument = optional(
    "SECONDS",
    ArgumentKind::Number {
        min: 1,
        max: PREEMPTION_SECONDS_MAX,
    },
)
.named("--seconds");

const JOB_SECONDS: Argument = optional(
    "SECONDS",
    ArgumentKind::Number {
        min: 1,
        max: JOB_SECONDS_MAX,
    },
)
.named("--seconds");

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "selftest",
    "test the running machine",
    "selftest hardware tries the disks, network ports, cores and interrupts of a PC. It only reads disks, and saves report.txt on the RayOS stick. The other tests, except jobs, run in the background, one at a time. COUNT defaults to 1000, SECONDS to 10.",
    actions! {
        "status" [] "show the progress of the last test", READ_ONLY, read_only(status);
        "hardware" [] "test this PC, and save a report on the stick", ADMINISTER, mutating(hardware_test::command);
        "exceptions" [] "raise every exception and recover from it", ADMINISTER, mutating(exceptions);
        "wakeups" [WAKE_UP_COUNT]
            "send wake-ups between cores and count lost ones", ADMINISTER, mutating(wake_ups);
        "preemption" [PREEMPTION_SECONDS]
            "preempt threads at random and check their registers and stacks",
            ADMINISTER, mutating(preemption);
        "jobs" [JOB_SECONDS]
            "keep all other cores busy with jobs and check their results", ADMINISTER, mutating(jobs);
    },
).with_examples(&["selftest hardware", "selftest status"])];

pub(crate) const WAKE_UPS_MAX: u64 = 1_000_000;
const WAKE_UPS_DEFAULT: u64 = 1_000;
pub(crate) const PREEMPTION_SECONDS_MAX: u64 = 3_600;
const PREEMPTION_SECONDS_DEFAULT: u64 = 10;
const JOB_SECONDS_MAX: u64 = 50;
const JOB_SECONDS_DEFAULT: u64 = 10;
/// Approximate time to hash `JOB_ROUNDS` digests.
const JOB_COST: Duration = Duration::from_millis(50);
const JOB: JobOptions = JobOptions::normal(JOB_COST);
const TIMEOUT_SECONDS: u64 = 60;
const JOB_ROUNDS: usize = 50_000;

/// Shows the progress of the latest test.
fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let view = cx.machine.self_test();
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

fn exceptions(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    start(SelfTest::Exceptions, cx, report)
}

fn wake_ups(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let count = call.number(WAKE_UP_COUNT).unwrap_or(WAKE_UPS_DEFAULT);
    start(SelfTest::WakeUps { count }, cx, report)
}

fn preemption(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let seconds = call
        .number(PREEMPTION_SECONDS)
        .unwrap_or(PREEMPTION_SECONDS_DEFAULT);
    start(SelfTest::Preemption { seconds }, cx, report)
}

fn start(test: SelfTest, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let started = cx.machine.start_self_test(test);
    started.map_err(SelfTestError::reason)?;
    report.text("").line("started; see selftest status");
    Ok(CommandOutcome::Done)
}

/// Runs hash jobs and compares their results. It keeps one extra job queued, so that no worker is idle.
fn jobs(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let seconds = call.number(JOB_SECONDS).unwrap_or(JOB_SECONDS_DEFAULT);
    let end = kernel.now() + Duration::from_secs(seconds);
    let limit = Duration::from_secs(seconds + TIMEOUT_SECONDS);
    let count = kernel.cpu().cores.len();
    let mut pending = VecDeque::with_capacity(count);
    Ok(CommandOutcome::wait(limit, async move |mut cx| {
        let mut passed = 0_u64;
        let mut failed = 0_u64;
        let mut expected = None;
        loop {
            while pending.len() < count && cx.with(|kernel, _| kernel.now()) < end {
                pending.push_back(cx.with(|kernel, _| kernel.start_job(JOB, hash_often))?);
            }
            let Some(job) = pending.pop_front() else {
                break;
            };
            match job.await {
                Ok(digest) if digest == *expected.get_or_insert(digest) => passed += 1,
                _ => failed += 1,
            }
        }
        cx.with_report(|report| {
            let mut fields = report.fields("jobs");
            fields.count("passed", passed).count("failed", failed);
        });
        Ok(())
    }))
}

/// Computes many hashes. It is not inlined, so that it appears by name in profiles.
#[inline(never)]
fn hash_often() -> Digest {
    (0..JOB_ROUNDS).fold(Digest::default(), |digest, _| sha256(&[&digest]))
}
