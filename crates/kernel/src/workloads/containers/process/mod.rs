//! What callers on this node can do with the processes of a container.
//!
//! These are the operations behind Docker's `attach`, `exec`, `kill`, `top` and `stats`. If a runtime cannot run a
//! command beside its program, `exec` runs the program again in a temporary container.
//!
//! Containers are named as in `containers list`. Their logs are in `Container::stdout`.

pub mod attach;
pub(super) mod exec;

use self::attach::Attachment;
use super::container::{Container, Role};
use super::runtime::Process;
use super::{ContainerTable, Containers, Lookup};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::name::Name;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_init_protocol::{ContainerUsage, ExecSpec, ProcessEntry, SIGKILL, WindowSize};
use rayos_planner::run::StopOptions;
use rayos_reconciler::{NOT_RUNNING, State, StopCause};
use rayos_service_spec::process::variable_name;

pub(super) const TOO_MANY_EXECS: &str =
    "too many exec commands are running in that container; try again later";

/// What happens to an `exec` command when its client disconnects, which drops the `Attachment`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnDetach {
    Kill,
    Continue,
}

/// Attaches a client to the container's standard streams. If the container is not running, the client gets the streams
/// of the container's next start.
pub fn attach(cx: &mut KernelContext, name: &str, has_input: bool) -> Result<Attachment, Failure> {
    let container = cx.get_mut::<Containers>().table.find(name)?;
    let has_input = has_input && container.settings.spec.process.is_interactive;
    Ok(container.clients.attach(has_input)?)
}

/// Runs a command in a Linux container. For a WebAssembly container, runs a second instance of its program with the
/// arguments in `spec`.
pub fn exec(
    cx: &mut KernelContext,
    name: &str,
    spec: ExecSpec,
    on_detach: OnDetach,
) -> Result<Attachment, Failure> {
    let now = cx.now();
    cx.request_tick();
    let table = &mut cx.get_mut::<Containers>().table;
    let has_input = spec.io.has_input;

    let container = table.find(name)?;
    let clients = if container.process.as_ref().is_some_and(|it| it.has_exec()) {
        let is_running = container.state() == State::Running;
        let process = container.process.as_mut().filter(|_| is_running);
        process.ok_or(NOT_RUNNING)?.exec(spec)?
    } else {
        &mut table.add_exec_container(now, name, spec)?.clients
    };
    clients.needs_client = on_detach == OnDetach::Kill;
    Ok(clients.attach(has_input)?)
}

/// Resizes the terminal of the container's main process. If the container is not running, the size applies when it
/// starts.
pub fn resize(cx: &mut KernelContext, name: &str, size: WindowSize) -> Result<(), Failure> {
    cx.get_mut::<Containers>()
        .table
        .find(name)?
        .clients
        .new_size = Some(size);
    Ok(())
}

/// Sends a signal to the container's main process. SIGKILL is treated like a stop command, so the container is not
/// restarted, whatever its restart policy.
pub fn signal(cx: &mut KernelContext, name: &str, signal: i32) -> Result<(), Failure> {
    let now = cx.now();
    cx.request_tick();
    let container = cx.get_mut::<Containers>().table.find(name)?;
    if signal != SIGKILL {
        let is_serving = container.is_serving();
        let process = container.process.as_mut().filter(|_| is_serving);
        if process.ok_or(NOT_RUNNING)?.signal(signal)? {
            return Ok(());
        }
    }

    let options = StopOptions {
        signal: u8::try_from(signal).ok(),
        seconds: None,
    };
    Ok(container.stop_for(now, StopCause::Requested(options))?)
}

pub async fn top(cx: &mut TaskContext, name: &str) -> Result<Vec<ProcessEntry>, Failure> {
    let mut query = cx.with(|cx, _| {
        cx.request_tick();
        let (process, container) = serving(cx, name)?;
        process.top(cx.now(), container)
    })?;
    cx.poll_each_tick(|cx| query(cx.now())).await
}

/// Returns the container's resource usage. Fails unless the container is running or paused.
pub async fn usage(cx: &mut TaskContext, name: &str) -> Result<ContainerUsage, Failure> {
    let mut query = cx.with(|cx, _| {
        cx.request_tick();
        let (process, container) = serving(cx, name)?;
        process.usage(cx.now(), container)
    })?;
    cx.poll_each_tick(|cx| query(cx.now())).await
}

fn serving<'a>(
    cx: &'a KernelContext,
    name: &str,
) -> Result<(&'a dyn Process, &'a Container), &'static str> {
    let container = cx.get::<Containers>().table.get(name);
    let container = container.filter(|it| it.is_serving()).ok_or(NOT_RUNNING)?;
    Ok((container.process.as_deref().ok_or(NOT_RUNNING)?, container))
}

impl ContainerTable {
    /// Stops the temporary container of an `exec` command or a probe if nobody needs it any more.
    pub(super) fn stop_if_orphaned(&mut self, index: usize, now: Instant) {
        let container = &self.all[index];
        let is_orphaned = match (&container.settings.parent, &container.role) {
            (None, _) => false,
            (_, Role::Probe(sender)) => sender.is_closed(),
            _ if container.clients.needs_client => container.clients.have_left(),
            // The command would keep access to its parent's volumes and secrets, and count towards no user's quota.
            (Some(parent), _) => !self.get(parent).is_some_and(Container::is_serving),
        };
        if is_orphaned {
            // Ignore the error, because the command may have ended already.
            let _ = self.all[index].stop(now);
        }
    }

    /// Reports how a temporary container has ended, and removes it. Returns whether it did.
    pub(super) fn maybe_collect(&mut self, index: usize) -> bool {
        let container = &mut self.all[index];
        if container.settings.parent.is_none() || container.is_alive() {
            return false;
        }

        if let Role::Probe(sender) = &container.role {
            sender.send_replace(container.probe_report());
        } else if container.is_syncing() {
            return false;
        } else if let Some(code) = container.lifecycle.exit_code() {
            let has_exited = container.lifecycle.has_run() && code < 128;
            let error = (!has_exited).then(|| container.lifecycle.reason());
            container.clients.on_exit(code, error.as_deref());
        }
        self.all.remove(index);
        true
    }

    /// Starts a WebAssembly `exec` command as a temporary container, which is removed when the command ends. The
    /// container is named after its parent, such as `web-2` for `web`.
    fn add_exec_container(
        &mut self,
        now: Instant,
        parent: &str,
        spec: ExecSpec,
    ) -> Result<&mut Container, Failure> {
        if spec.user.is_some() || spec.working_directory.is_some() {
            return Err("-u and -w need a running Linux container".into());
        }
        let is_free = |name: &Name| self.all.iter().all(|it| it.settings.name != *name);
        let mut names = (2..10).map(|number| Name::format(format_args!("{parent:.30}-{number}")));
        let name = names.find(is_free).ok_or(TOO_MANY_EXECS)?;
        let mut settings = self.find(parent)?.settings.for_exec(name, spec.arguments);

        let process = &mut settings.spec.process;
        for variable in spec.environment {
            process
                .environment
                .retain(|it| variable_name(it) != variable_name(&variable));
            process.environment.push(variable);
        }
        process.is_interactive = spec.io.has_input;
        process.is_stdin_once = true;
        process.has_terminal = spec.io.terminal.is_some();

        let container = self.add(now, settings)?;
        container.lifecycle.start()?;
        Ok(container)
    }
}
