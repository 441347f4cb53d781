//! What callers on this node can do with the processes of a container.
//!
//! These are the operations behind Docker's `attach`, `exec`, `kill`, `top` and `stats`, for both kinds of container. A
//! Linux container has real processes. A WebAssembly container has one program and no signal handlers, so signals and
//! the terminal are emulated, and `exec` runs the program again in a second container.
//!
//! Containers are named as in `containers list`. Their logs are in `Container::stdout`.

pub mod attach;
pub(super) mod exec;

use self::attach::{Attachment, INPUT_BYTES_MAX};
use super::container::{Container, InstanceSlot, State};
use super::wasm::terminal::{ProgramInput, with_carriage_returns};
use super::{ContainerTable, Containers, Lookup, linux};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::name::Name;
use crate::workloads::stdout::OutputStream;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_oci::{ContainerUsage, ExecSpec, ProcessEntry, SIGKILL, WindowSize};
use rayos_service::process::variable_name;
use rayos_workloads::run::StopOptions;

pub(super) const NOT_RUNNING: &str = "the container is not running";
pub(super) const TOO_MANY_EXECS: &str =
    "too many exec commands are running in that container; try again later";
/// SIGCHLD, SIGCONT, SIGURG and SIGWINCH do nothing to a program that has no handlers.
const IGNORED_SIGNALS: [i32; 4] = [17, 18, 23, 28];
/// SIGSTOP, SIGTSTP, SIGTTIN and SIGTTOU.
const SUSPENDING_SIGNALS: [i32; 4] = [19, 20, 21, 22];
const SIGINT: u8 = 2;
/// The most keystrokes that a terminal takes in one tick, which bounds the size of their echo.
const KEYS_MAX: usize = 4 << 10;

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
    let table = &mut cx.get_mut::<Containers>().table;
    let has_input = spec.io.has_input;
    let clients = if table.find(name)?.is_linux() {
        table.add_linux_exec(name, spec)?
    } else {
        &mut table.add_exec_container(now, name, spec)?.clients
    };
    clients.needs_client = on_detach == OnDetach::Kill;
    let attachment = clients.attach(has_input)?;
    cx.request_tick();
    Ok(attachment)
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
        if !container.is_serving() {
            return Err(NOT_RUNNING.into());
        } else if container.is_linux() {
            return Ok(container.linux.signal(signal)?);
        } else if IGNORED_SIGNALS.contains(&signal) {
            return Ok(());
        } else if SUSPENDING_SIGNALS.contains(&signal) {
            return Err("a signal cannot suspend a WebAssembly program; pause it instead".into());
        }
    }
    let options = StopOptions {
        signal: u8::try_from(signal).ok(),
        seconds: None,
    };
    Ok(container.stop_with(now, options)?)
}

pub async fn top(cx: &mut TaskContext, name: &str) -> Result<Vec<ProcessEntry>, Failure> {
    match cx.with(|cx, _| serving(cx, name).map(Container::wasm_process))? {
        Some(process) => Ok(Vec::from([process])),
        None => linux::inspect::top(cx, name).await,
    }
}

/// Returns the container's resource usage. Fails unless the container is running or paused.
pub async fn usage(cx: &mut TaskContext, name: &str) -> Result<ContainerUsage, Failure> {
    match cx.with(|cx, _| serving(cx, name).map(Container::wasm_usage))? {
        Some(usage) => Ok(usage),
        None => linux::inspect::usage(cx, name).await,
    }
}

fn serving<'a>(cx: &'a KernelContext, name: &str) -> Result<&'a Container, &'static str> {
    let container = cx.get::<Containers>().table.get(name);
    container.filter(|it| it.is_serving()).ok_or(NOT_RUNNING)
}

impl ContainerTable {
    /// Stops the WebAssembly `exec` commands whose parent container has ended. Each such command is a container of its
    /// own, and may run on without a client. It would keep access to the parent's volumes and secrets, and would count
    /// towards no user's quota.
    pub(super) fn stop_orphaned_execs(&mut self, now: Instant) {
        for index in 0..self.all.len() {
            let exec = &self.all[index];
            if let Some(parent) = &exec.settings.parent
                && exec.prober.is_none()
                && !exec.clients.needs_client
                && !self.get(parent).is_some_and(Container::is_serving)
            {
                // Ignore the error, because the command may have ended already.
                let _ = self.all[index].stop(now);
            }
        }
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
        container.start(now, None)?;
        Ok(container)
    }
}

impl Container {
    fn wasm_process(&self) -> Option<ProcessEntry> {
        let cpu_ms = self.wasm_usage()?.cpu_us / 1000;
        let mut command = String::from(self.settings.owner().as_str());
        for argument in &self.settings.spec.process.arguments {
            command.extend([" ", argument.as_str()]);
        }
        Some(ProcessEntry {
            pid: 1,
            uid: 0,
            cpu_ms,
            command,
        })
    }

    fn wasm_usage(&self) -> Option<ContainerUsage> {
        (!self.is_linux()).then(|| ContainerUsage {
            cpu_us: self.busy.as_nanos() / 1000,
            memory_bytes: self.memory_bytes as u64,
            memory_limit_bytes: self.reserved_bytes as u64,
            pids: 1,
            ..ContainerUsage::default()
        })
    }

    /// Moves input and output between a WebAssembly program and its attached clients. Does nothing while a worker core
    /// is running the program.
    pub(super) fn exchange_stdio(&mut self, now: Instant) {
        if self.state != State::Running || self.linux.has_process() {
            return;
        }
        if !self.clients.holds_output() && self.maybe_take_output() {
            self.due = Some(now);
        }

        let InstanceSlot::Idle(instance) = &mut self.instance else {
            return;
        };
        let wasi = instance.wasi_mut();
        let room = INPUT_BYTES_MAX.saturating_sub(wasi.exchange.input.len());
        let input = if self.settings.spec.process.has_terminal {
            let keys = self.clients.take_input(room.min(KEYS_MAX));
            self.clients.terminal.on_keys(&keys)
        } else {
            let bytes = self.clients.take_input(room);
            ProgramInput {
                bytes,
                has_ended: self.clients.has_input_ended && self.settings.spec.process.is_stdin_once,
                ..ProgramInput::default()
            }
        };

        if !input.echo.is_empty() && !self.clients.is_full() {
            self.stdout
                .record(OutputStream::Stdout, wasi.wall_time_ns(), &input.echo);
            self.clients.on_output(OutputStream::Stdout, &input.echo);
        }

        if wasi.is_input_open && (input.has_ended || !input.bytes.is_empty()) {
            wasi.exchange.input.extend(input.bytes);
            wasi.is_input_open = !input.has_ended;
            self.due = Some(now);
        }

        if input.is_interrupt {
            let options = StopOptions {
                signal: Some(SIGINT),
                seconds: None,
            };
            // Ignore the result, because stopping a running container cannot fail.
            let _ = self.stop_with(now, options);
        }
    }

    /// Passes a WebAssembly program's output to its log and its attached clients. Returns whether there was any.
    pub(super) fn maybe_take_output(&mut self) -> bool {
        let InstanceSlot::Idle(instance) = &mut self.instance else {
            return false;
        };
        let wasi = instance.wasi_mut();
        if wasi.output.is_empty() {
            return false;
        }
        let time_ns = wasi.wall_time_ns();
        let has_terminal = self.settings.spec.process.has_terminal;
        wasi.drain_output(&mut |is_error, bytes| {
            let translated = has_terminal.then(|| with_carriage_returns(bytes));
            let bytes = translated.as_deref().unwrap_or(bytes);
            let stream = if is_error && !has_terminal {
                OutputStream::Stderr
            } else {
                OutputStream::Stdout
            };
            self.stdout.record(stream, time_ns, bytes);
            self.clients.on_output(stream, bytes);
        });
        true
    }
}
