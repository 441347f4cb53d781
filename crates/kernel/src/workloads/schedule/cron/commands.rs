//! `cron`: creates jobs, and shows their runs.

use super::cluster_time;
use crate::cluster::kv::{self, TableUpdate};
use crate::cluster::timeline::{self, EventKind, TimelineEvent};
use crate::security::users::Scope;
use crate::subsystem::*;
use crate::workloads::containers::command_task;
use crate::workloads::containers::service::settings::take_options;
use crate::workloads::containers::service::{ServiceDefinition, ServiceKind, ServiceResource};
use crate::workloads::logs;
use crate::workloads::networking::Networking;
use crate::workloads::networking::ports::compose_containers;
use crate::workloads::schedule::changes::{deploy, edit_schedule, run_options, store};
use crate::workloads::schedule::commands::{NO_SERVICE, warn};
use crate::workloads::schedule::{Lookup, Scheduler};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::Report;
use rayos_config::Configuration;
use rayos_cron::{JOB_OPTIONS, JOB_TABLE, Job, JobSettings, JobTable, NO_JOB};
use rayos_monitoring::logs::LogSelector;
use rayos_planner::state::{Binding, ScheduleState};
use rayos_service_spec::options::CommandLine;

const JOB: Argument = required("JOB", ArgumentKind::Text);
const SCHEDULE: Argument = required("SCHEDULE", ArgumentKind::Text);
const IMAGE: &[OptionSpec<String>] = choices! { it, word;
    "--image IMAGE" "start a container of this image for each run", "an image" => *it = word.into();
};
const RUN: &[OptionSpec<Option<u64>>] = choices! { it, word;
    "--run NUMBER" "only this run of cron show", "a number" => *it = Some(word.parse().ok()?);
};

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Workloads,
    "cron",
    "run containers or commands on a schedule",
    "SCHEDULE is \"MINUTE HOUR DAY MONTH WEEKDAY\", or @hourly, @daily, @weekly, @monthly or @yearly. A job needs --image or --exec. Each due time starts at most one run in the cluster.",
    actions! {
        "list" [] "list jobs", READ_ONLY, read_only(list);
        "create" [JOB, SCHEDULE, options_of!(IMAGE, JOB_OPTIONS, container_options())]
            "create a job, or replace its schedule and all its options", ADMINISTER_FROM_FILE, mutating(create);
        "show" [JOB] "show a job's last runs and next times", READ_ONLY, read_only(show);
        "logs" [JOB, options_of!(RUN, logs::OPTIONS)] "show the output of a job", AUDIT, read_only_async(show_logs);
        "run" [JOB] "start a run now", ADMINISTER, mutating(run);
        "pause" [JOB] "start no more runs", ADMINISTER, mutating(pause_or_resume);
        "resume" [JOB] "continue with the next due time", ADMINISTER, mutating(pause_or_resume);
        "delete" [JOB] "delete a job and stop its run", ADMINISTER, mutating(delete);
    },
).with_examples(&["cron create report \"30 2 * * mon-fri\" --image report.wasm", "cron run report", "cron show report", "cron logs report", "cron delete report"])];

fn container_options() -> Vec<OptionSpec<()>> {
    let mut options = run_options();
    options.retain(|it| !["--name", "--replicas", "--restart", "--port"].contains(&it.name));
    options
}

fn table(cx: &KernelContext) -> &JobTable {
    &cx.get::<Scheduler>().cron.table
}

fn find<'a>(call: &Call, cx: &'a KernelContext) -> Result<&'a Job, &'static str> {
    let scope = Scope::of(cx, call.subject);
    let job = table(cx).jobs.get(call.arguments[0]);
    job.filter(|it| scope.sees(it.project.as_deref()))
        .ok_or(NO_JOB)
}

fn list(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let scope = Scope::of(cx, call.subject);
    table(cx).list(&|job| scope.sees(job.project.as_deref()), report);
    warn(cx, report);
    Ok(())
}

/// Adds a table of the project's jobs to `report`, in the format of `cron list`. Adds nothing if the project has no
/// jobs.
pub(crate) fn report_jobs(cx: &KernelContext, project: &str, report: &mut Report) {
    let is_own = |job: &Job| job.project.as_deref() == Some(project);
    if table(cx).jobs.values().any(is_own) {
        table(cx).list(&is_own, report);
    }
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = call.arguments[0];
    let mut job = JobSettings {
        schedule: call.arguments[1].into(),
        ..JobSettings::default()
    };
    let mut image = String::new();
    let mut line = CommandLine::split(&call.arguments[2..]);
    take_options(&mut line, IMAGE, &mut image)?;
    take_options(&mut line, JOB_OPTIONS, &mut job)?;
    Job::new(&job)?;

    line.options.push(("--name", Some(name)));
    let mut definition = ServiceDefinition::from_line(Binding::Cluster, &image, line)?;

    if let Some(exec) = &mut job.exec {
        let names = &cx.get::<Networking>().container_names;
        if let Some(container) = names.get(exec.as_str()) {
            exec.clone_from(&container.mesh_service);
        }
        let exec = exec.as_str();
        let service = compose_containers(names, exec)
            .next()
            .map_or(exec, String::as_str);
        let config = cx.config.current();
        let target =
            ServiceDefinition::get(config, Binding::Cluster, service)?.ok_or(NO_SERVICE)?;
        definition.settings.spec.project = target.settings.spec.project;
    } else {
        cx.authorize_scoped(
            call.subject,
            "schedule run",
            &format!("job {}", definition.settings.name),
        )?;
    }

    definition.become_job(job)?;
    deploy(call, cx, definition)
}

fn show(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    table(cx).show(call.arguments[0], find(call, cx)?, report);
    warn(cx, report);
    Ok(())
}

fn show_logs(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = call.arguments[0];
    let mut source = LogSelector {
        project: Some(find(call, cx)?.project.clone().unwrap_or_default()),
        service: Some(name.into()),
        is_bound: Some(false),
        ..LogSelector::default()
    };
    let mut words = call.arguments[1..].to_vec();
    if let Some(start) = words.iter().position(|it| *it == "--run") {
        let end = words.len().min(start + 2);
        let mut number = None;
        parse_options(&words[start..end], &[RUN], &mut number)?;
        words.drain(start..end);
        let record = table(cx).records.get(name).ok_or(NO_JOB)?;
        let run = record
            .runs()
            .find(|it| Some(it.number) == number)
            .ok_or("no such run; see cron show")?;
        if run.replica.is_none() {
            return Err("that run has not started".into());
        }
        source.container = Some(record.key_of(run));
    }
    logs::show(cx, source, &words, None)
}

fn run(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.arguments[0]);
    let project = find(call, cx)?.project.clone();
    let user = Some(call.subject.to_string());
    command_task(async move |mut cx| {
        store(&mut cx, TableUpdate::new(JOB_TABLE)).await?;
        // Wait for the job's record of runs, which the leader may not have written yet if the job was just created.
        cx.wait_until(|kernel| table(kernel).records.contains_key(&name))
            .await;

        let time = cx
            .with(|kernel, _| cluster_time(kernel))
            .ok_or("the cluster has no quorum; see cluster nodes")?;
        let (number, update) = cx.with(|kernel, _| table(kernel).run_now(&name, time))?;
        if !kv::update(&mut cx, update).await? {
            return Err("the job has just changed; see cron show".into());
        }
        cx.with(|kernel, _| kernel.with(Scheduler::round));

        cx.print_line(format_args!(
            "starting run {number} of {name}; see cron show {name}"
        ));

        let event = TimelineEvent {
            kind: EventKind::JobRun,
            project,
            subject: name,
            user,
            text: format!("run {number} was started by hand"),
            id: None,
        };
        cx.with(|kernel, _| timeline::record(kernel, event));
        Ok(())
    })
}

fn pause_or_resume(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.arguments[0]);
    let verb = call.action.name;
    let edit = move |config: &mut Configuration, _: &ScheduleState| -> Result<String, Failure> {
        let mut resource = ServiceResource::get(config, Binding::Cluster, &name).ok_or(NO_JOB)?;
        let (ServiceKind::Job { job, .. } | ServiceKind::ExecJob(job)) = &mut resource.kind else {
            return Err(NO_JOB.into());
        };
        job.paused = verb == "pause";
        resource.put(config, Binding::Cluster, &name);
        Ok(format!("{verb}d {name}"))
    };
    edit_schedule(call, cx, Binding::Cluster, Box::new(edit))
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.arguments[0]);
    let edit = move |config: &mut Configuration, _: &ScheduleState| -> Result<String, Failure> {
        let resource = ServiceResource::get(config, Binding::Cluster, &name).ok_or(NO_JOB)?;
        resource.kind.job().ok_or(NO_JOB)?;
        ServiceResource::remove(config, Binding::Cluster, &name);
        Ok(format!("deleted {name}"))
    };
    edit_schedule(call, cx, Binding::Cluster, Box::new(edit))
}
