//! `rt`: creates real-time tasks and measures the scheduler.

use super::admission::{NO_CORE, online};
use super::options::{PLACING, PROBE, ProbeOptions, TIMING, TaskOptions};
use super::{Probe, RealTime, cores, reports};
use crate::subsystem::*;
use crate::workloads::name::{self, Name};
use rayos_base::job::Order;
use rayos_base::limits::CORES_MAX;
use rayos_base::options;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_realtime::THREAD_METRIC;
use rayos_realtime::spec::{Algorithm, PRIORITY_MAX, Resource, Spec, Strictness};

const NAME: Argument = required("NAME", Word::Text);
const CORE: Argument = required(
    "CORE",
    Word::Number {
        least: 1,
        most: CORES_MAX as u64 - 1,
    },
);
const TASK_OPTIONS: Argument =
    phrase(|words, offer| options::offer(words, &[TIMING, PLACING], offer));
const TIMING_OPTIONS: Argument = phrase(|words, offer| options::offer(words, &[TIMING], offer));
const PROBE_OPTIONS: Argument = phrase(|words, offer| options::offer(words, &[PROBE], offer));
const PERCENT: Word = Word::Number { least: 1, most: 90 };
/// A test keeps the control loop and the watchdog off its core.
const MILLISECONDS: Word = Word::Number {
    least: 1,
    most: 1000,
};
const PATIENCE: Duration = Duration::from_secs(30);

const fn phrase(expect: Expect) -> Argument {
    any_number_of("OPTION", Word::Phrase(expect))
}

pub const ROWS: Rows = &[command(
    Group::Workloads,
    "rt",
    "run real-time tasks",
    "Timing options: --policy fixed|rm|dm|edf|llf|share|cbs|sporadic (default cbs), --budget TIME, --period TIME (default 10ms), --deadline TIME, --priority N, --weight N, --hard, --firm, --soft. A task runs --container NAME, --vm NAME or the jobs of --tenant N, or is a --group or a --service. Otherwise it computes for --run TIME in each period, of which --hold TIME is under --lock N or in a --call SERVICE. --core N and --in GROUP place it.",
    actions! {
        "status" [] "show how much of each core is reserved", LOOK, look(reports::status);
        "tasks" [] "list the tasks with their latencies and misses", LOOK, look(reports::tasks);
        "misses" [] "show the latest missed deadlines and their causes", LOOK, look(reports::misses);
        "analyze" [TASK_OPTIONS] "show the schedulability tests; options describe one more task",
            LOOK, look(reports::analyze);
        "create" [NAME, TASK_OPTIONS] "start a task if it is schedulable", ADMINISTER, change(create);
        "policy" [NAME, TIMING_OPTIONS] "change the policy or the timing of a task", ADMINISTER, change(policy);
        "delete" [NAME] "delete a task", ADMINISTER, change(delete);
        "isolate" [CORE, optional("STATE", Word::Keyword(&["on", "off"]))]
            "keep ordinary threads off a core", ADMINISTER, change(isolate);
        "reserve" [required("PERCENT", PERCENT)]
            "set how much of a core admission leaves to ordinary threads", ADMINISTER, change(reserve);
        "latency" [PROBE_OPTIONS]
            "measure wake-up latency; options are --for TIME, --interval TIME, --core N and --load",
            ADMINISTER, change(latency);
        "bench" [optional("MILLISECONDS", MILLISECONDS), optional("TEST", Word::Keyword(&THREAD_METRIC))]
            "run the Thread-Metric tests", ADMINISTER, change(bench);
    },
)];

fn say(report: &mut Report, line: core::fmt::Arguments<'_>) -> Result<Then, Failure> {
    report.text("").line(line);
    Ok(Then::Done)
}

fn create(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let name = call
        .text(0)
        .filter(|it| !it.starts_with('-'))
        .and_then(name::parse);
    let name = name.ok_or("invalid name; use up to 32 letters, digits, - and _")?;
    let options = TaskOptions::read(&call.arguments[1..])?;
    let is_waiting = options
        .client
        .as_ref()
        .is_some_and(|it| it.tenant(around).is_none());
    let note = if is_waiting {
        "; its container or machine is not running yet"
    } else {
        ""
    };
    let id = around.with(|own: &mut RealTime, around| own.create(name.clone(), options, around))?;
    say(
        report,
        format_args!("created task {name} on core {}{note}", id.core),
    )
}

fn policy(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let name = call.text(0).unwrap_or_default();
    around.with(|own: &mut RealTime, around| {
        let task = own.named(name)?;
        let (id, spec) = (
            task.id,
            TaskOptions::changed(task.spec, &call.arguments[1..])?,
        );
        own.admit(id.core, Some((id.index, spec)))?;
        cores(around)?.change(id, spec);
        own.tasks
            .iter_mut()
            .filter(|it| it.id == id)
            .for_each(|it| it.spec = spec);
        own.raise_io(around);
        say(report, format_args!("changed task {name}"))
    })
}

fn delete(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let name = call.text(0).unwrap_or_default();
    around.with(|own: &mut RealTime, around| {
        let id = own.named(name)?.id;
        let uses = |spec: Spec| {
            spec.group == Some(id.index) || spec.resource == Some(Resource::Service(id.index))
        };
        if let Some(user) = own.on(id.core).find(|it| uses(it.spec)) {
            return Err(Failure::new(format_args!(
                "task {} uses it; delete that first",
                user.name
            )));
        }
        own.delete(id, cores(around)?, around);
        say(report, format_args!("deleted task {name}"))
    })
}

fn isolate(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let core = online(around)
        .into_iter()
        .find(|it| call.number(0) == Some(*it as u64));
    let (core, cores) = (core.ok_or(NO_CORE)?, cores(around)?);
    let is_isolated = call.text(1) != Some("off");
    let own = around.get_mut::<RealTime>();
    let before = core::mem::replace(&mut own.is_isolated[core], is_isolated);
    own.admit(core, None)
        .inspect_err(|_| own.is_isolated[core] = before)?;
    cores.isolate(core, is_isolated);
    let state = if is_isolated { "isolated" } else { "shared" };
    say(report, format_args!("core {core} is {state}"))
}

fn reserve(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let percent = call.number(0).ok_or_else(|| call.misses(0))?;
    let own = around.get_mut::<RealTime>();
    let before = core::mem::replace(&mut own.reserve_percent, percent);
    let admitted = (0..CORES_MAX).try_for_each(|core| own.admit(core, None));
    admitted.inspect_err(|_| own.reserve_percent = before)?;
    say(
        report,
        format_args!("ordinary threads keep {percent} % of each shared core"),
    )
}

/// Like cyclictest: a task of the highest fixed priority that only notes how late it starts.
fn latency(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let mut wanted = ProbeOptions {
        span: 1_000_000_000,
        interval: 1_000_000,
        core: None,
        has_load: false,
    };
    options::read(call.arguments, &[PROBE], &mut wanted)?;
    let spec = Spec {
        priority: PRIORITY_MAX,
        strictness: Strictness::Soft,
        run: 0,
        ..Spec::new(
            Algorithm::FixedPriority,
            wanted.interval / 5,
            wanted.interval,
        )
    };
    let span = Duration::from_nanos(wanted.span);
    let start = move |own: &mut RealTime, around: &mut Around, reply| {
        let task = own.create(
            Name::cut_from("latency"),
            TaskOptions::of(spec, wanted.core),
            around,
        )?;
        own.probe = Some(Probe {
            task,
            until: around.now() + span,
            reply,
        });
        Ok::<_, Failure>(cores(around)?.load(wanted.has_load.then_some(task.core))?)
    };
    Ok(Then::wait(span.plus(PATIENCE), async move |mut cx| {
        let statistics = cx
            .ask(|around, reply| around.with(|own, around| start(own, around, reply)))
            .await?;
        cx.show(|report| reports::latency(&statistics, report));
        Ok(())
    }))
}

fn bench(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let cores = cores(around)?;
    let span = Duration::from_millis(call.number(0).unwrap_or(200));
    let only = THREAD_METRIC.iter().position(|it| call.text(1) == Some(it));
    Ok(Then::wait(PATIENCE, async move |mut cx| {
        for test in only.map_or(0..THREAD_METRIC.len(), |it| it..it + 1) {
            let job = cx.with(|around, _| {
                around.start_job(Order::long(span), move || cores.measure(test, span))
            })?;
            let per_s = job.await??;
            cx.show(|report| {
                report
                    .table_again("thread-metric", columns![test operations_per_s])
                    .row(cells! { THREAD_METRIC[test], per_s });
            });
        }
        Ok(())
    }))
}
