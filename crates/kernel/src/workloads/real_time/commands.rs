//! `rt`: creates real-time tasks and measures the scheduler.

use super::resources::{CoresConfig, TaskConfig};
use super::{Client, Lookup, NO_TASK, Probe, RESERVE_PERCENT_MAX, RealTime, cores, reports};
use crate::subsystem::*;
use crate::workloads::name::{self, Name};
use alloc::format;
use alloc::string::String;
use rayos_base::failure::Failure;
use rayos_base::job::JobOptions;
use rayos_base::limits::CORES_MAX;
use rayos_base::options::{self, OptionSpec, parse_options};
use rayos_base::quantity::parse_duration;
use rayos_base::report::Report;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_config::OptionMap;
use rayos_realtime::THREAD_METRIC_TESTS;
use rayos_realtime::spec::{
    NEVER, Nanos, PERIOD_MAX, PERIOD_MIN, PRIORITY_MAX, RealTimeSpec, RealTimeWork, Resource,
    SchedulingAlgorithm, Strictness,
};

const NAME: Argument = required("NAME", ArgumentKind::Text);
const CORE: Argument = required(
    "CORE",
    ArgumentKind::Number {
        min: 1,
        max: CORES_MAX as u64 - 1,
    },
);
const TASK_OPTIONS: Argument = options_of!(TIMING_SPECS, PLACEMENT_OPTIONS);
const TIMING_OPTIONS: Argument = options_of!(TIMING_SPECS);
const PROBE_OPTIONS: Argument = options_of!(PROBE);
const PERCENT: ArgumentKind = ArgumentKind::Number {
    min: 1,
    max: RESERVE_PERCENT_MAX,
};
/// The duration of a test. It is limited because neither the control loop nor the watchdog can run on the core under
/// test.
const MILLISECONDS: Argument =
    optional("MILLISECONDS", ArgumentKind::Number { min: 1, max: 1000 }).named("--milliseconds");
const TEST: Argument = optional("TEST", ArgumentKind::Keyword(&THREAD_METRIC_TESTS));
const TIMEOUT: Duration = Duration::from_secs(30);

const TIME: &str = "a time, such as 500us or 10ms";
const DAY: Nanos = 86_400 * PERIOD_MAX;

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Workloads,
    "rt",
    "run real-time tasks",
    "A task runs a container, a virtual machine or the jobs of a tenant. Otherwise it computes for --run TIME in each period.",
    actions! {
        "status" [] "show how much of each core is reserved", READ_ONLY, read_only(reports::status);
        "tasks" [] "list the tasks with their latencies and misses", READ_ONLY, read_only(reports::tasks);
        "misses" [] "show the latest missed deadlines and their causes", READ_ONLY, read_only(reports::misses);
        "analyze" [TASK_OPTIONS] "show the schedulability tests; options describe one more task",
            READ_ONLY, read_only(reports::analyze);
        "create" [NAME, TASK_OPTIONS] "start a task if it is schedulable", ADMINISTER, mutating(create);
        "policy" [NAME, TIMING_OPTIONS] "change the policy or the timing of a task", ADMINISTER, mutating(policy);
        "delete" [NAME] "delete a task", ADMINISTER, mutating(delete);
        "isolate" [CORE, optional("STATE", ArgumentKind::Keyword(&["on", "off"]))]
            "keep ordinary threads off a core", ADMINISTER, mutating(isolate);
        "reserve" [required("PERCENT", PERCENT)]
            "set how much of a core admission leaves to ordinary threads", ADMINISTER, mutating(reserve);
        "latency" [PROBE_OPTIONS]
            "measure wake-up latency",
            ADMINISTER, mutating(latency);
        "bench" [MILLISECONDS, TEST]
            "run the Thread-Metric tests", ADMINISTER, mutating(bench);
    },
).with_examples(&["rt analyze --budget 2ms --period 10ms", "rt tasks"])];

pub(super) fn parse_name(word: &str) -> Result<Name, &'static str> {
    let name = name::parse(word).filter(|_| !word.starts_with('-'));
    name.ok_or("invalid name; use up to 32 letters, digits, - and _")
}

fn option_map(words: &[&str], specs: &[&[OptionSpec<TaskOptions>]]) -> Result<OptionMap, Failure> {
    OptionMap::from_words(words, specs, &mut TaskOptions::read(&[])?)
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = parse_name(call.text(0).unwrap_or_default())?;
    let mut task = TaskConfig(option_map(call.rest(), TASK_SPECS)?);
    let options = task.parse()?;
    let is_waiting = options.client.iter().any(|it| it.tenant(cx).is_none());
    let note = if is_waiting {
        "; its container or machine is not running yet"
    } else {
        ""
    };
    let slot = cx.get::<RealTime>().find_slot(&options, cx);
    if slot.is_err() {
        cx.get_mut::<RealTime>().counters.refused += 1;
    }
    let (id, _) = slot?;
    // Save the chosen core with the task. At boot, tasks are created in another order, in which they might not all fit
    // if their cores were chosen again.
    let core = option_map(&["--core", &format!("{}", id.core)], TASK_SPECS)?;
    task.0.merge(&core);
    configure(call, cx, move |config, _| {
        if config.contains::<TaskConfig>(&name) {
            return Err(format_args!("task {name} already exists").into());
        }
        config.put(&name, &task);
        Ok(format!("created task {name} on core {}{note}", id.core))
    })
}

fn policy(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    const CLASSES: [&str; 3] = ["--hard", "--firm", "--soft"];
    let name = String::from(call.text(0).unwrap_or_default());
    let changes = option_map(call.rest(), &[TIMING_SPECS])?;
    let sets_class = call.rest().iter().any(|it| CLASSES.contains(it));
    configure(call, cx, move |config, _| {
        let mut task: TaskConfig = config.get(&name).ok_or(NO_TASK)?;
        if sets_class {
            for class in CLASSES {
                task.0.remove(class);
            }
        }
        task.0.merge(&changes);
        config.put(&name, &task);
        Ok(format!("changed task {name}"))
    })
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    configure(call, cx, move |config, _| {
        let uses = |task: &TaskConfig| task.parse().is_ok_and(|it| it.uses(&name));
        if let Some((user, _)) = config.all().find(|(_, task)| uses(task)) {
            return Err(format_args!("task {user} uses it; delete that first").into());
        }
        if config.remove::<TaskConfig>(&name) {
            Ok(format!("deleted task {name}"))
        } else {
            Err(NO_TASK.into())
        }
    })
}

fn isolate(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let core = call.number(0).unwrap_or_default() as u8;
    let is_isolated = call.text(1) != Some("off");
    let state = if is_isolated { "isolated" } else { "shared" };
    let answer = format!("core {core} is {state}");
    change_setting(call, cx, answer, move |it: &mut CoresConfig| {
        if is_isolated {
            it.isolate.insert(core);
        } else {
            it.isolate.remove(&core);
        }
    })
}

fn reserve(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let percent = call.number(0).ok_or_else(|| call.missing_argument(0))?;
    let answer = format!("ordinary threads keep {percent} % of each shared core");
    change_setting(call, cx, answer, move |it: &mut CoresConfig| {
        it.reserve = Some(percent)
    })
}

/// Like cyclictest: runs a task at the highest fixed priority that only records its wake-up latency.
fn latency(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let mut probe_options = ProbeOptions {
        span: 1_000_000_000,
        interval: 1_000_000,
        core: None,
        has_load: false,
    };
    options::parse_options(call.arguments, &[PROBE], &mut probe_options)?;

    let spec = RealTimeSpec {
        priority: PRIORITY_MAX,
        strictness: Strictness::Soft,
        run: 0,
        ..RealTimeSpec::new(
            SchedulingAlgorithm::FixedPriority,
            probe_options.interval / 5,
            probe_options.interval,
        )
    };

    let span = Duration::from_nanos(probe_options.span);
    let start = move |real_time: &mut RealTime, kernel: &mut KernelContext, reply| {
        let task = real_time.create(
            Name::truncated("latency"),
            TaskOptions::of(spec, probe_options.core),
            kernel,
        )?;
        real_time.probe = Some(Probe {
            task,
            until: kernel.now() + span,
            reply,
        });
        let loaded_core = probe_options.has_load.then_some(task.core);
        cores(kernel)?.load(loaded_core)?;
        Ok::<_, Failure>(())
    };

    Ok(CommandOutcome::wait(
        span.saturating_add(TIMEOUT),
        async move |mut cx| {
            let statistics = cx
                .request(|kernel, reply| {
                    kernel.with(|real_time, kernel| start(real_time, kernel, reply))
                })
                .await?;
            cx.with_report(|report| reports::latency(&statistics, report));
            Ok(())
        },
    ))
}

fn bench(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let cores = cores(kernel)?;
    let span = Duration::from_millis(call.number(MILLISECONDS).unwrap_or(200));
    let only = THREAD_METRIC_TESTS
        .iter()
        .position(|it| call.text(TEST) == Some(it));
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let tests = match only {
            Some(test) => test..test + 1,
            None => 0..THREAD_METRIC_TESTS.len(),
        };
        for test in tests {
            let job = cx.with(|kernel, _| {
                kernel.start_job(JobOptions::long_running(span), move || {
                    cores.measure(test, span)
                })
            })?;
            let per_s = job.await??;
            cx.with_report(|report| {
                report
                    .continue_table("thread-metric", columns![test operations_per_s])
                    .row(cells! { THREAD_METRIC_TESTS[test], per_s });
            });
        }
        Ok(())
    }))
}

pub(super) struct TaskOptions {
    pub spec: RealTimeSpec,
    pub core: Option<usize>,
    pub client: Option<Client>,
    pub group: Option<Name>,
    pub service: Option<Name>,
    /// Whether the task serves the `--cpu-rt-runtime` of containers. Such a task is not in the configuration.
    pub is_reservation: bool,
    deadline: Option<Nanos>,
    run: Option<Nanos>,
}

fn time(word: &str) -> Option<Nanos> {
    Some(parse_duration(word)?.as_nanos())
}

/// Options that can be changed on an existing task.
pub(super) const TIMING_SPECS: &[OptionSpec<TaskOptions>] = choices! { it, word;
    "--policy POLICY" "fixed, rm, dm, edf, llf, share, cbs (default) or sporadic",
        "fixed, rm, dm, edf, llf, share, cbs or sporadic" => it.spec.algorithm = SchedulingAlgorithm::parse(word)?;
    "--budget TIME" "processor time in each period",
        TIME => it.spec.budget = time(word)?;
    "--period TIME" "by default 10ms",
        TIME => it.spec.period = time(word)?;
    "--deadline TIME" "by default the period",
        TIME => it.deadline = Some(time(word)?);
    "--priority NUMBER" "from 1 to 99, for fixed priorities",
        "1 to 99" => it.spec.priority = word.parse().ok().filter(|it| (1..=PRIORITY_MAX).contains(it))?;
    "--weight NUMBER" "from 1 to 1000, for the policy share",
        "1 to 1000" => it.spec.weight = word.parse().ok().filter(|it| (1..=1000).contains(it))?;
    "--hard" "its deadlines are hard",
        "" => it.spec.strictness = Strictness::Hard;
    "--firm" "its deadlines are firm",
        "" => it.spec.strictness = Strictness::Firm;
    "--soft" "its deadlines are soft",
        "" => it.spec.strictness = Strictness::Soft;
    "--run TIME" "compute for this time in each period, or forever",
        "a time, or forever" => it.run = Some(if word == "forever" { NEVER } else { time(word)? });
};

pub(super) const PLACEMENT_OPTIONS: &[OptionSpec<TaskOptions>] = choices! { it, word;
    "--core CORE" "the core to run on",
        "a number" => it.core = Some(word.parse().ok()?);
    "--container NAME" "run this container",
        "a name" => it.set_work(RealTimeWork::Tenant, Some(Client::Container(name::parse(word)?)));
    "--vm NAME" "run this virtual machine",
        "a name" => it.set_work(RealTimeWork::Tenant, Some(Client::Guest(name::parse(word)?)));
    "--tenant TENANT" "run the jobs of this tenant",
        "0 to 63" => it.set_work(RealTimeWork::Tenant, Some(Client::Tenant(Tenant::parse(word).filter(|it| !it.is_temporary())?)));
    "--group" "be a group of other tasks",
        "" => it.set_work(RealTimeWork::Group, None);
    "--service" "be a service that other tasks call",
        "" => it.set_work(RealTimeWork::Service, None);
    "--in GROUP" "run inside this group",
        "a group" => it.group = Some(name::parse(word)?);
    "--call SERVICE" "call this service in each period",
        "a service" => it.service = Some(name::parse(word)?);
    "--lock NUMBER" "take this lock in each period",
        "0 to 255" => it.spec.resource = Some(Resource::Lock(word.parse().ok()?));
    "--hold TIME" "the time under the lock or in the call",
        TIME => it.spec.hold = time(word)?;
};

pub(super) const TASK_SPECS: &[&[OptionSpec<TaskOptions>]] = &[TIMING_SPECS, PLACEMENT_OPTIONS];

impl TaskOptions {
    pub(super) fn of(spec: RealTimeSpec, core: Option<usize>) -> Self {
        let deadline = (spec.deadline != spec.period).then_some(spec.deadline);
        Self {
            spec,
            core,
            client: None,
            group: None,
            service: None,
            is_reservation: false,
            deadline,
            run: None,
        }
    }

    fn set_work(&mut self, work: RealTimeWork, client: Option<Client>) {
        self.spec.work = work;
        self.client = client;
    }

    /// Parses the options of a new task.
    pub(super) fn read(arguments: &[&str]) -> Result<Self, Failure> {
        let defaults =
            RealTimeSpec::new(SchedulingAlgorithm::ConstantBandwidth, 0, PERIOD_MAX / 100);
        let mut options = Self::of(defaults, None);
        parse_options(arguments, TASK_SPECS, &mut options)?;
        let spec = &mut options.spec;
        spec.deadline = options.deadline.unwrap_or(spec.period);
        // By default, run for 90% of the budget, leaving the rest for interrupts and context switches.
        let run = if spec.has_budget() {
            spec.budget / 10 * 9
        } else {
            NEVER
        };
        spec.run = options.run.unwrap_or(run);
        Ok(options)
    }

    /// The names of the task's group and service.
    pub(super) fn partners(&self) -> impl Iterator<Item = &Name> {
        self.group.iter().chain(&self.service)
    }

    pub(super) fn uses(&self, name: &str) -> bool {
        self.partners().any(|it| *it == *name)
    }
}

pub(super) struct ProbeOptions {
    pub span: Nanos,
    pub interval: Nanos,
    pub core: Option<usize>,
    pub has_load: bool,
}

pub(super) const PROBE: &[OptionSpec<ProbeOptions>] = choices! { it, word;
    "--for TIME" "how long to measure",
        "a time of up to 24h" => it.span = time(word).filter(|it| *it <= DAY)?;
    "--interval TIME" "the time between wake-ups",
        "100us to 1s" => it.interval = time(word).filter(|it| (PERIOD_MIN..=PERIOD_MAX).contains(it))?;
    "--core CORE" "the core to run on",
        "a number" => it.core = Some(word.parse().ok()?);
    "--load" "keep the core busy meanwhile",
        "" => it.has_load = true;
};
