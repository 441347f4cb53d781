//! `containers apply`, `health` and `exec`: services of a Compose file.
//!
//! Invariant: if a service fails to start, the containers that `apply` stopped are restored.

use super::commands::{
    confirm, create_container, discard_container, resolve_image, run_container, start_container,
    wait_for_program, wait_for_start, wait_until_ended,
};
use super::compose::{self, Dependency, DependencyCondition, LocalProject, LocalService};
use super::container::{Container, State};
use super::images::command_task;
use super::settings::{ContainerSettings, RestartPolicy};
use super::{ContainerTable, Containers, Lookup};
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_oci::ExecIo;

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "health" [] "show how containers answer their probes", READ_ONLY, read_only(health);
        "exec" [required("NAME", ArgumentKind::Text), any_number_of("ARGUMENT", ArgumentKind::Text)]
            "run a command in a Linux container (-i, -t or -u USER before NAME), or a program again", ADMINISTER, mutating(exec);
    },
)];

/// The services of a Compose file, and the containers that they replace.
struct Update {
    change: ConfigChange,
    services: Vec<LocalService>,
    /// Containers that the file changes or drops, with their previous states.
    outdated: Vec<(ContainerSettings, State)>,
    added: Vec<ContainerSettings>,
}

/// Runs the services of a Compose file on this node.
pub(crate) async fn apply_locally(
    mut cx: TaskContext,
    subject: Subject,
    change: ConfigChange,
    path: &str,
    text: &str,
) -> Result<(), Failure> {
    let with_path = |why: &str| Failure::new(format_args!("{path}: {why}"));
    let mut project = compose::parse(path, text).map_err(|why| with_path(&why))?;
    // Check that all images and secrets exist, and compile the programs, before stopping anything.
    let mut preloaded = Vec::new();
    for service in project.services.iter_mut().map(|it| &mut it.settings) {
        cx.with(|kernel, _| check_service(kernel, service))?;
        resolve_image(&mut cx, subject, &change, service).await?;
        wait_for_program(&mut cx, service).await;
        if cx.with(|kernel, _| kernel.boot_view().config.has_compiler()) {
            let program = super::loader::preload(&mut cx, service.digest).await;
            preloaded.push(
                program.map_err(|why| with_path(&format!("service {}: {why}", service.name)))?,
            );
        }
    }
    let mut update = cx.with(|kernel, _| Update::new(kernel.get(), change, project));
    let mut failures = update.perform(&mut cx).await;
    if !failures.is_empty() && !update.outdated.is_empty() {
        failures.push(update.roll_back(&mut cx).await);
    }
    confirm(&mut cx, &update.change, "").await?;
    if failures.is_empty() {
        Ok(())
    } else {
        Err(with_path(&failures.join("; ")))
    }
}

/// Checks that the service's secrets exist, and that nothing else has its name.
fn check_service(cx: &KernelContext, service: &ContainerSettings) -> Result<(), Failure> {
    let containers = cx.get::<Containers>();
    for name in &service.secrets {
        super::secrets::value(cx.config.current(), name)?;
    }
    let Some(known) = containers.table.get(&service.name) else {
        return Ok(());
    };
    if known.settings.is_scheduled || known.settings.parent.is_some() {
        return Err(format!("the name {} is in use; rename the service", service.name).into());
    }
    Ok(service.check_replaces(&known.settings)?)
}

impl Update {
    fn new(containers: &Containers, change: ConfigChange, project: LocalProject) -> Self {
        let services = project.services;
        let mut outdated = Vec::new();
        for container in containers.table.listed() {
            let known = &container.settings;
            let is_outdated = match services.iter().find(|it| it.settings.name == known.name) {
                Some(wanted) => wanted.settings != *known,
                None => known.is_local_service_of(&project.name),
            };
            if is_outdated {
                outdated.push((known.clone(), container.state));
            }
        }
        Self {
            change,
            services,
            outdated,
            added: Vec::new(),
        }
    }

    /// Applies the update and returns its failures. Unlike with `run`, a container that cannot start is kept, and its
    /// restart policy applies.
    async fn perform(&mut self, cx: &mut TaskContext) -> Vec<String> {
        // Remove first, because new containers may reuse the ports.
        for (old, _) in &self.outdated {
            if let Err(failure) = discard_container(cx, &self.change, &old.name).await {
                return Vec::from([failure.text]);
            }
            if self.services.iter().all(|it| it.settings.name != old.name) {
                cx.print_line(format_args!("removed {}", old.name));
            }
        }
        // Add all containers before starting any, so that each one finds the volumes of its pod.
        let mut states = Vec::new();
        for service in self.services.iter().map(|it| &it.settings) {
            let known = cx.with(|kernel, _| find(kernel, &service.name).map(|it| it.state));
            let state = match known {
                Some(state) => Ok(state),
                None => {
                    self.added.push(service.clone());
                    self.add(cx, service, State::Created).await
                }
            };
            states.push(state);
        }
        let mut failures = Vec::new();
        for (service, state) in self.services.iter().zip(states) {
            let name = &service.settings.name;
            let started = match state {
                Ok(state) => self.start(cx, service, state).await,
                Err(failure) => Err(failure),
            };
            match started {
                Ok(done) => cx.print_line(format_args!("{done} {name}")),
                Err(failure) => failures.push(format!("service {name}: {}", failure.text)),
            }
        }
        // Wait for readiness only after starting all services, because a service's probes may depend on a later
        // service.
        for ContainerSettings { name, .. } in &self.added {
            if failures.is_empty() && !self.outdated.is_empty() {
                let outcome = wait_for(cx, name, DependencyCondition::Ready).await;
                if let Err(why) = outcome {
                    failures.push(format!("service {name}: {why}"));
                }
            }
        }
        failures
    }

    /// Starts a service, unless it is running or is a completed job. Returns the verb to print, such as "started".
    async fn start(
        &self,
        cx: &mut TaskContext,
        service: &LocalService,
        state: State,
    ) -> Result<&'static str, Failure> {
        for Dependency { name, condition } in &service.dependencies {
            let outcome = wait_for(cx, name, *condition).await;
            outcome.map_err(|why| format!("depends on {name}: {why}"))?;
        }
        let service = &service.settings;
        let is_completed_job = state == State::Exited && service.restart == RestartPolicy::Never;
        if state.is_alive() || is_completed_job {
            return Ok("unchanged");
        }
        start_container(cx, &self.change, &service.name).await?;
        let is_replaced = self
            .outdated
            .iter()
            .any(|(old, _)| old.name == service.name);
        Ok(if is_replaced { "replaced" } else { "started" })
    }

    /// Restores the outdated containers, and returns a description of the outcome.
    async fn roll_back(&self, cx: &mut TaskContext) -> String {
        for new in &self.added {
            // If the disk fails, adding the old containers reports that.
            let _ = discard_container(cx, &self.change, &new.name).await;
        }
        let ended = |state: State| {
            if state.is_alive() {
                State::Stopped
            } else {
                state
            }
        };
        let mut added = Vec::new();
        for (old, state) in &self.outdated {
            added.push(self.add(cx, old, ended(*state)).await);
        }
        let mut outcome = String::from("rolled back");
        for ((old, state), added) in self.outdated.iter().zip(added) {
            let restored = match added {
                Ok(_) if state.is_alive() => start_container(cx, &self.change, &old.name).await,
                Ok(_) => Ok(()),
                Err(failure) => Err(failure),
            };
            if let Err(failure) = restored {
                outcome += &format!(", except {}: {}", old.name, failure.text);
            }
        }
        outcome
    }

    async fn add(
        &self,
        cx: &mut TaskContext,
        settings: &ContainerSettings,
        state: State,
    ) -> Result<State, Failure> {
        create_container(cx, &self.change, settings).await?;
        cx.with(|kernel, _| {
            let container = kernel.get_mut::<Containers>().table.find(&settings.name)?;
            container.state = state;
            Ok(state)
        })
    }
}

fn find<'a>(cx: &'a KernelContext, name: &str) -> Option<&'a Container> {
    cx.get::<Containers>().table.get(name)
}

async fn wait_for(
    cx: &mut TaskContext,
    name: &str,
    condition: DependencyCondition,
) -> Result<(), String> {
    let check = |kernel: &mut KernelContext| match find(kernel, name) {
        Some(container) => container.outcome(kernel.now(), condition),
        None => Some(Err("its container was removed".into())),
    };
    cx.poll_each_tick(check).await
}

impl Container {
    /// Returns whether the container has met the condition, or `None` while that is still undecided.
    fn outcome(&self, now: Instant, condition: DependencyCondition) -> Option<Result<(), String>> {
        match self.state {
            State::Starting | State::Stopping if !self.is_waiting => None,
            State::Running if condition == DependencyCondition::Completed => None,
            State::Running if self.probes.is_ready() => self.is_initialised().then_some(Ok(())),
            State::Running if now.since(self.started) < self.probes.grace_period() => None,
            State::Running => Some(Err(
                "its probes did not pass in time; see containers health".into(),
            )),
            State::Created | State::Paused => Some(Err("it is not running".into())),
            _ if self.state == State::Exited || self.ended_as == Some(State::Exited) => {
                Some(Ok(()))
            }
            _ => Some(Err(self.exit_reason.as_str().into())),
        }
    }
}

fn health(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let containers = cx.get::<Containers>();
    let mut table = report.table(
        "health",
        columns![name probe health failures answered_ago_ns error],
    );
    for container in containers.table.listed() {
        for probe in &container.probes.0 {
            let health = match container.state {
                State::Running => probe.state_name(),
                state => state.name(),
            };
            let last_passed = probe.last_passed.map(|at| now.since(at).into());
            table.row(cells! {
                container.settings.name.as_str(), probe.settings.kind.name(), health, probe.health.failures,
                last_passed.unwrap_or(Value::Unknown), probe.error.as_str()
            });
        }
    }
    Ok(())
}

fn exec(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let containers = kernel.get::<Containers>();
    let (name, spec) = super::docker::parse_exec(call.arguments)?;
    let container = containers.table.get(name).ok_or(ContainerTable::UNKNOWN)?;
    let settings = &container.settings;
    if container.is_linux() {
        return super::linux::exec::run(kernel, name, spec);
    } else if spec.user.is_some() || spec.io != ExecIo::Log {
        return Err("-i, -t and -u need a running Linux container".into());
    }
    let name = free_name(containers, &settings.name)
        .ok_or("too many exec commands are running in that container; try again later")?;
    let settings = settings.for_exec(name, spec.arguments);
    command_task(async move |mut cx| {
        let name = settings.name.clone();
        let started = run_container(&mut cx, settings)?;
        let _caller = cx.start_request(|kernel, caller| {
            let container = kernel.get_mut::<Containers>().table.find(&name)?;
            container.caller = Some(caller);
            Ok::<(), &'static str>(())
        })?;
        wait_for_start(&mut cx, &name, started).await?;
        wait_until_ended(&mut cx, &name).await;
        let output = cx.with(|kernel, _| {
            let table = &mut kernel.get_mut::<Containers>().table;
            let container = table.find(&name)?;
            let result = match container.state {
                State::Exited => Ok(core::mem::take(&mut container.stdout)),
                _ => Err(container.stdout.with_tail(&container.exit_reason)),
            };
            table.remove(&name)?;
            result
        })?;
        output.report(&mut cx, "")
    })
}

/// Returns an unused name for an `exec` container by adding a number, as in `web-2`.
fn free_name(containers: &Containers, name: &Name) -> Option<Name> {
    let names = (2..10).map(|number| Text::format(format_args!("{name}-{number}")));
    let is_free = |name: &Name| {
        containers
            .table
            .all
            .iter()
            .all(|it| it.settings.name != *name)
    };
    names
        .into_iter()
        .find(|name| !name.is_truncated() && is_free(name))
}
