//! Runs the commands of `exec` jobs inside this node's replicas.
//!
//! An `exec` job is a cron job that runs its command in a container of another service. A *run* is one execution of it.
//!
//! Limits: this node tracks one run for each job. It remembers a run that has ended, so that it does not start that run
//! again.

use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::process::attach::{Attachment, ProcessEvent};
use crate::workloads::containers::process::{self, OnDetach};
use crate::workloads::containers::service::ServiceDefinition;
use crate::workloads::containers::{ContainerState, Containers};
use crate::workloads::schedule::Lookup;
use crate::workloads::stdout::{OutputStream, log_time_ns};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_cron::{ActiveRun, JobTable, NO_JOB};
use rayos_init_protocol::{ExecSpec, SIGKILL, signal_exit_code};
use rayos_monitoring::logs::{LogHandle, LogOrigin, RecordKind};
use rayos_planner::run::{RunState, RunStatus};
use rayos_planner::state::Binding;

#[derive(Default)]
pub(crate) struct JobExecs(Vec<JobExec>);

struct JobExec {
    job: String,
    key: u64,
    process: Option<JobProcess>,
    status: RunStatus,
}

/// The running command of a job. Dropping this kills the command.
struct JobProcess {
    attachment: Attachment,
    log: LogHandle,
    origin: LogOrigin,
}

impl JobExecs {
    /// Starts the commands of the runs that `table` assigns to this node, and kills those that are no longer wanted.
    /// Call this only while the node holds its lease, which shows that the node is in contact with the cluster.
    /// Otherwise `table` may be out of date.
    pub(crate) fn follow(&mut self, table: &JobTable, boot: u64, cx: &mut KernelContext) {
        self.0.retain(|it| table.records.contains_key(&it.job));
        for exec in &mut self.0 {
            let is_wanted = |it: &ActiveRun| it.key == exec.key && it.stop.is_none();
            if !table.active_run(&exec.job).is_some_and(is_wanted) {
                exec.end(signal_exit_code(SIGKILL), cx);
            }
        }
        for name in table.jobs.keys() {
            if let Some(active) = table.active_run(name)
                && active.boot == Some(boot)
                && self.0.iter().all(|it| it.key != active.key)
            {
                self.0.retain(|it| it.job != *name);
                self.0.push(JobExec::begin(name, active, cx));
            }
        }
    }

    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        for exec in &mut self.0 {
            exec.step(cx);
        }
    }

    pub(crate) fn statuses(&self, table: &JobTable) -> SortedMap<u64, RunStatus> {
        let mut statuses = SortedMap::new();
        for exec in &self.0 {
            if table
                .active_run(&exec.job)
                .is_some_and(|it| it.key == exec.key)
            {
                statuses.insert(exec.key, exec.status.clone());
            }
        }
        statuses
    }
}

impl JobExec {
    fn begin(job: &str, active: &ActiveRun, cx: &mut KernelContext) -> Self {
        let mut process = None;
        let mut status = RunStatus {
            started_unix_ns: Some(cx.unix_ns()),
            ..RunStatus::default()
        };
        if active.stop.is_none() {
            match start_command(job, active, cx) {
                Ok(started) => process = Some(started),
                Err(failure) => status.error = failure.text,
            }
        }
        if process.is_none() {
            status.state = RunState::Exited;
        }
        Self {
            job: job.into(),
            key: active.key,
            process,
            status,
        }
    }

    fn step(&mut self, cx: &mut KernelContext) {
        while let Some(process) = &self.process {
            if process.attachment.status.get().pid.is_some() {
                self.status.starts = 1;
                self.status.state = RunState::Running;
            }
            match process.attachment.next_event(cx) {
                None => return,
                Some(ProcessEvent::Output(OutputStream::Stdout, bytes)) => {
                    process.write_log(RecordKind::Stdout, &bytes, cx)
                }
                Some(ProcessEvent::Output(OutputStream::Stderr, bytes)) => {
                    process.write_log(RecordKind::Stderr, &bytes, cx)
                }
                Some(ProcessEvent::Exited(exit)) => {
                    // Write the error only to the log. It may quote the command line, and the status is shown by
                    // `cron show`, which needs fewer rights than `cron logs`.
                    if let Some(error) = exit.error {
                        process.write_log(RecordKind::Stderr, format!("{error}\n").as_bytes(), cx);
                        self.status.error = "the command did not finish; see cron logs".into();
                    }
                    self.end(exit.code, cx);
                }
            }
        }
    }

    fn end(&mut self, code: u8, cx: &KernelContext) {
        let Some(process) = self.process.take() else {
            return;
        };
        process.write_log(
            RecordKind::Exit,
            format!("exit code {code}\n").as_bytes(),
            cx,
        );
        self.status.state = RunState::Exited;
        self.status.exit_code = Some(code.into());
        self.status.finished_unix_ns = Some(cx.unix_ns());
    }
}

impl JobProcess {
    fn write_log(&self, kind: RecordKind, bytes: &[u8], cx: &KernelContext) {
        self.log.write(self.origin, kind, log_time_ns(cx), bytes);
    }
}

fn start_command(
    job: &str,
    active: &ActiveRun,
    cx: &mut KernelContext,
) -> Result<JobProcess, Failure> {
    let run = &active.run;
    let config = cx.config.current();
    let definition = ServiceDefinition::get(config, Binding::Cluster, job)?.ok_or(NO_JOB)?;
    let settings = definition.settings;
    let service = definition.job.and_then(|it| it.exec).ok_or(NO_JOB)?;

    let container = cx
        .get::<Containers>()
        .table
        .replicas(Binding::Cluster)
        .find(|it| it.settings.replica.as_ref().map(|replica| replica.id) == run.replica);
    let container = container
        .filter(|it| it.state() == ContainerState::Running)
        .ok_or("the replica has stopped")?;
    // Refuse a container outside the job's project. This is checked when the command starts, because a job can be
    // created in several ways, and because the service's name may have passed to another project since the job was
    // created.
    if container.settings.project() != settings.project() {
        return Err(format!("{service} is not in the job's project").into());
    }

    let name = container.settings.name.clone();
    let stream = settings.log_stream(Binding::Cluster);
    let retention = settings.log_retention();
    let command = settings.spec.process;
    let spec = ExecSpec {
        arguments: command.arguments,
        user: command.user,
        environment: command.environment,
        working_directory: command.working_directory,
        ..ExecSpec::default()
    };
    Ok(JobProcess {
        attachment: process::exec(cx, &name, spec, OnDetach::Kill)?,
        log: cx.get_mut::<Containers>().logs.open(stream, retention),
        origin: LogOrigin {
            replica: run.number,
            container: active.key,
        },
    })
}
