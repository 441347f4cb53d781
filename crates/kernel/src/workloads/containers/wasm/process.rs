//! A WebAssembly program as the process of a container.
//!
//! During a slice, a job on a worker core owns the program's *instance*, with its memory, its WASI context and its
//! volumes. So the node can serve the program's connections, or end it, only between two slices.

use super::links::ConnectionLinks;
use super::program::{Instance, WasmProgram};
use super::sizing::ProgramShape;
use super::terminal::{LineDiscipline, ProgramInput, with_carriage_returns};
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::process::attach::INPUT_BYTES_MAX;
use crate::workloads::containers::runtime::{
    Condition, Host, Process, Program, ProgramError, Query, RuntimeStatus, UP,
};
use crate::workloads::containers::volumes::Mounts;
use crate::workloads::containers::{Container, ContainerSettings, secrets};
use crate::workloads::stdout::OutputStream;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem::replace;
use rayos_base::digest::Digest;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::{ContainerUsage, ProcessEntry, SIGTERM, signal_exit_code};
use rayos_planner::run::StopOptions;
use rayos_reconciler::{Exit, State};
use rayos_service_spec::runtime::RuntimeKind;
use rayos_wasi::transit::ASYNCIFY_STATE;
use rayos_wasi::{ARGUMENT_BYTES_MAX, SliceOutcome, WasiConfig, WasiContext};

/// The maximum total size of the files that a program keeps in memory, outside its volumes. They do not count towards
/// the program's memory limit.
const FILE_BYTES: usize = 1 << 20;
/// A program that runs this long without blocking counts as CPU-bound. Its slices then get a lower priority than those
/// of other programs.
const BURST: Duration = Duration::from_millis(2);
/// A program that has used this much CPU time without ever blocking is assumed to have finished starting up.
const STARTUP_CPU_TIME: Duration = Duration::from_millis(100);
const SIGINT: i32 = 2;
/// SIGCHLD, SIGCONT, SIGURG and SIGWINCH do nothing to a program that has no handlers.
const IGNORED_SIGNALS: [i32; 4] = [17, 18, 23, 28];
/// SIGSTOP, SIGTSTP, SIGTTIN and SIGTTOU.
const SUSPENDING_SIGNALS: [i32; 4] = [19, 20, 21, 22];
/// The most keystrokes that a terminal takes in one tick, which bounds the size of their echo.
const KEYS_MAX: usize = 4 << 10;

pub(super) struct WasmProcess {
    program: Rc<WasmProgram>,
    pub stage: Stage,
    /// An exit that `step` returns as soon as the instance is back from its worker core.
    pub exit: Option<Exit>,
    /// When the next slice is due. `None` if only an event, such as input, can wake the program.
    pub due: Option<Instant>,
    /// To enforce its CPU limit, the program gets no slice before this time, even if an event wakes it.
    pub throttled_until: Instant,
    pub slice_ended: Instant,
    /// CPU time since the program last blocked.
    pub burst: Duration,
    pub has_blocked: bool,
    pub mounts: Mounts,
    pub links: ConnectionLinks,
    terminal: LineDiscipline,
}

pub(super) enum Stage {
    Mounting,
    Idle(Box<Instance>),
    /// A slice is due, but another program has borrowed one of the volumes.
    LacksVolume(Box<Instance>),
    OnWorker(Receiver<SliceResult>),
    /// The program has ended, and its connections have yet to be closed. The instance is `None` if it is lost.
    Ended(Option<Box<Instance>>),
    /// Only the volumes are left, until their changes are durable.
    Syncing,
}

/// The result of one slice on a worker core.
pub(super) struct SliceResult {
    pub instance: Box<Instance>,
    pub outcome: SliceOutcome,
    pub elapsed: Duration,
}

impl Stage {
    /// The instance of a running program, unless a worker core has it.
    pub(super) fn instance(&mut self) -> Option<&mut Instance> {
        match self {
            Self::Idle(instance) | Self::LacksVolume(instance) => Some(instance),
            _ => None,
        }
    }
}

/// The heap that must stay free for calls to the host. When a component calls the host, Wasmtime copies the arguments
/// to the heap without checking whether there is room.
pub(in crate::workloads::containers) fn call_heap_bytes(all: &[Container]) -> usize {
    let alive = all.iter().filter(|it| it.is_alive());
    let mut processes = alive.filter_map(Container::process_as::<WasmProcess>);
    if processes.any(|it| it.program.is_component()) {
        return 2 * ARGUMENT_BYTES_MAX;
    }
    0
}

impl Program for WasmProgram {
    fn runtime(&self) -> RuntimeKind {
        RuntimeKind::Wasm
    }

    fn engine_name(&self) -> &'static str {
        match self.code_digest() {
            Some(_) => "native",
            None => "interpreter",
        }
    }

    fn code_digest(&self) -> Option<Digest> {
        self.0.code()
    }

    fn interpreter_bytes(&self) -> Option<usize> {
        let is_interpreted = self.code_digest().is_none();
        is_interpreted.then(|| self.footprint().total_bytes())
    }

    /// The program must be an HTTP handler, or must have been built with Asyncify, which lets it save its own call
    /// stack. Its volumes and its address in a virtual network would belong to one node.
    fn can_migrate(&self, container: &Container) -> bool {
        let spec = &container.settings.spec;
        let needs_its_node =
            !container.volumes.is_empty() || spec.network.virtual_network.is_some();
        !needs_its_node && (spec.process.is_handler || self.0.exports(ASYNCIFY_STATE))
    }

    fn create_process(self: Rc<Self>) -> Box<dyn Process> {
        Box::new(WasmProcess {
            program: self,
            stage: Stage::Mounting,
            exit: None,
            due: Some(Instant::ZERO),
            throttled_until: Instant::ZERO,
            slice_ended: Instant::ZERO,
            burst: Duration::ZERO,
            has_blocked: false,
            mounts: Mounts::default(),
            links: ConnectionLinks::default(),
            terminal: LineDiscipline::default(),
        })
    }
}

impl WasmProcess {
    pub(super) fn is_cpu_bound(&self) -> bool {
        self.burst >= BURST
    }

    pub(super) fn next_slice(&self) -> Option<Instant> {
        self.due.map(|due| due.max(self.throttled_until))
    }

    /// Returns how large the program's linear memory may grow. That is the container's memory limit, minus the part of
    /// the interpreter's memory that is charged to the container.
    fn memory_bytes_max(&self, container: &Container) -> usize {
        let reserved_bytes = container.reserved_bytes;
        reserved_bytes.saturating_sub(self.program.footprint().charged_bytes(reserved_bytes))
    }

    fn reserve_memory(&self, host: &mut Host<'_>, cx: &KernelContext) -> Result<(), ProgramError> {
        let program = &self.program;
        let digest = host.container().settings.digest;
        let min_bytes = program
            .footprint()
            .required_limit(program.initial_memory_bytes());
        let shape = ProgramShape {
            size_bytes: host.node.programs.size(&digest).unwrap_or(0) as usize,
            initial_memory_bytes: min_bytes,
            is_component: program.is_component(),
            is_http_handler: program.is_http_handler(),
        };
        let suggested_bytes = shape.default_memory_bytes().unwrap_or(0);
        let free_bytes = host.available_bytes();
        let settings = &host.container().settings;
        let bytes = settings.memory_limit(min_bytes, suggested_bytes, free_bytes)?;

        let heap_bytes = match program.code_digest() {
            Some(_) => 0,
            None => program.initial_memory_bytes(),
        };
        host.reserve(bytes, heap_bytes, cx)
    }

    /// Creates an instance with a fresh WASI context.
    fn instantiate(
        &self,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> Result<Instance, ProgramError> {
        let mut environment = host.environment(cx);
        let container = host.container();
        let settings = &container.settings;
        let ports = settings.listening_ports().count();
        if ports > 0 {
            environment.push(format!("LISTEN_FDS={ports}"));
        }

        let mut arguments = Vec::from([settings.owner().to_string()]);
        arguments.extend(settings.spec.process.arguments.iter().cloned());
        let mut wasi = WasiContext::new(WasiConfig {
            arguments,
            environment,
            ports,
            file_bytes: if settings.spec.resources.disk_bytes == Some(0) {
                0
            } else {
                FILE_BYTES
            },
            mounts: self.mounts.points(&container.volumes),
            seed: cx.random_bytes(),
            clock: cx.machine.clock_handle(),
            wall: cx.clock,
        });

        wasi.connections.ports = settings.listening_ports().collect();
        wasi.is_input_open = settings.spec.process.is_interactive;
        wasi.store = container.store_access();
        secrets::inject(
            cx.config.current(),
            &settings.spec.mounts.secrets,
            &mut wasi,
        )?;

        let memory_bytes = self.memory_bytes_max(container);
        if settings.spec.process.is_handler {
            self.program.instantiate_http_handler(wasi, memory_bytes)
        } else {
            self.program.instantiate(wasi, memory_bytes)
        }
    }

    /// Moves input and output between the program and its attached clients. Returns the exit if a client has typed
    /// Ctrl-C.
    fn exchange_stdio(&mut self, now: Instant, container: &mut Container) -> Option<Exit> {
        if !container.clients.holds_output() && self.maybe_take_output(container) {
            self.due = Some(now);
        }

        let wasi = self.stage.instance()?.wasi_mut();
        let Container {
            settings,
            clients,
            stdout,
            ..
        } = container;
        let room = INPUT_BYTES_MAX.saturating_sub(wasi.exchange.input.len());
        let input = if settings.spec.process.has_terminal {
            let keys = clients.take_input(room.min(KEYS_MAX));
            self.terminal.on_keys(&keys)
        } else {
            let bytes = clients.take_input(room);
            ProgramInput {
                bytes,
                has_ended: clients.has_input_ended && settings.spec.process.is_stdin_once,
                ..ProgramInput::default()
            }
        };

        if !input.echo.is_empty() && !clients.is_full() {
            stdout.record(OutputStream::Stdout, wasi.wall_time_ns(), &input.echo);
            clients.on_output(OutputStream::Stdout, &input.echo);
        }
        if wasi.is_input_open && (input.has_ended || !input.bytes.is_empty()) {
            wasi.exchange.input.extend(input.bytes);
            wasi.is_input_open = !input.has_ended;
            self.due = Some(now);
        }

        let interrupted = || Exit::stopped(Some(signal_exit_code(SIGINT)));
        input.is_interrupt.then(interrupted)
    }

    /// Passes the program's output to its log and its attached clients. Returns whether there was any.
    pub(super) fn maybe_take_output(&mut self, container: &mut Container) -> bool {
        let wasi = self.stage.instance().map(Instance::wasi_mut);
        let Some(wasi) = wasi.filter(|it| !it.output.is_empty()) else {
            return false;
        };

        let time_ns = wasi.wall_time_ns();
        let has_terminal = container.settings.spec.process.has_terminal;
        wasi.drain_output(&mut |is_error, bytes| {
            let translated = has_terminal.then(|| with_carriage_returns(bytes));
            let bytes = translated.as_deref().unwrap_or(bytes);
            let stream = if is_error && !has_terminal {
                OutputStream::Stderr
            } else {
                OutputStream::Stdout
            };
            container.stdout.record(stream, time_ns, bytes);
            container.clients.on_output(stream, bytes);
        });
        true
    }

    /// Closes the connections of an ended program, and then its volumes.
    fn clean_up(&mut self, host: &Host<'_>, cx: &mut KernelContext) {
        if let Stage::Ended(mut instance) = replace(&mut self.stage, Stage::Syncing) {
            host.node.network.with_streams(cx, |io| {
                self.links.close_all(instance.as_deref_mut(), io.streams);
            });
            if let Some(instance) = &mut instance {
                self.mounts.release(instance.wasi_mut());
            }
        }
        self.mounts.poll_close();
    }
}

impl Process for WasmProcess {
    fn poll_start(
        &mut self,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        host.authorize(cx)?;
        let container = &host.node.table.all[host.index];
        if !self
            .mounts
            .poll_open(&mut host.node.volumes, container, cx)?
        {
            return Ok(false);
        }

        let settings = &container.settings;
        settings
            .check_image_kind(RuntimeKind::Wasm)
            .map_err(|it| it.text)?;
        if settings.spec.process.is_handler && settings.spec.process.is_interactive {
            return Err("the input of a --handler is its request; leave out --interactive".into());
        }

        self.reserve_memory(host, cx)?;
        let instance = self.instantiate(host, cx)?;
        host.open_ports(cx)?;
        self.mounts.on_started();
        self.stage = Stage::Idle(Box::new(instance));
        Ok(true)
    }

    fn step(&mut self, host: &mut Host<'_>, cx: &mut KernelContext) -> Option<Exit> {
        let now = cx.now();
        match self.stage {
            Stage::Mounting | Stage::OnWorker(_) => return None,
            Stage::Ended(_) | Stage::Syncing => {
                self.clean_up(host, cx);
                return self.exit.take();
            }
            Stage::Idle(_) | Stage::LacksVolume(_) if self.exit.is_some() => {
                return self.exit.take();
            }
            Stage::Idle(_) | Stage::LacksVolume(_) => {}
        }

        if let Err(why) = self.mounts.check() {
            return Some(Exit::failed(why));
        }
        if host.container().state() == State::Running
            && let Some(exit) = self.exchange_stdio(now, host.container())
        {
            return Some(exit);
        }

        let connections = &mut self.stage.instance()?.wasi_mut().connections;
        if self.links.serve(connections, host, cx) || self.mounts.have_progress() {
            self.due = Some(now);
        }
        None
    }

    fn next_deadline(&self, container: &Container) -> Option<Instant> {
        let is_running = container.state() == State::Running && !container.lifecycle.is_frozen();
        match &self.stage {
            Stage::OnWorker(receiver) => receiver.is_ready().then_some(Instant::ZERO),
            Stage::Idle(_) if is_running => {
                let deadlines = [self.next_slice(), container.network.next_deadline()];
                deadlines.into_iter().flatten().min()
            }
            _ => None,
        }
    }

    /// The program has no signal handlers, so it ends as soon as no core runs it.
    fn stop(&mut self, _: Instant, _: &ContainerSettings, options: StopOptions) -> Option<Exit> {
        let code = signal_exit_code(options.signal.map_or(SIGTERM, i32::from));
        self.exit.get_or_insert(Exit::stopped(Some(code)));
        if matches!(self.stage, Stage::OnWorker(_)) {
            return None;
        }
        self.exit.take()
    }

    fn abandon_volumes(&mut self, why: &str) {
        self.mounts.abandon(why);
    }

    fn on_ended(&mut self, container: &mut Container) {
        self.maybe_take_output(container);
        self.mounts.on_ended();
        self.exit = None;
        self.stage = match replace(&mut self.stage, Stage::Syncing) {
            Stage::Idle(instance) | Stage::LacksVolume(instance) => Stage::Ended(Some(instance)),
            Stage::Mounting | Stage::OnWorker(_) => Stage::Ended(None),
            ended @ (Stage::Ended(_) | Stage::Syncing) => ended,
        };
    }

    fn is_released(&self, _: &Container) -> bool {
        matches!(self.stage, Stage::Syncing) && self.mounts.is_empty()
    }

    /// A frozen container gets no slices. Only a mount that is under way could still take a volume from the container's
    /// successor, so it is dropped. The start opens the volume again when it continues.
    fn set_fenced(&mut self, is_fenced: bool, _: &mut KernelContext) {
        if is_fenced {
            self.mounts.cancel_pending();
        }
    }

    fn signal(&mut self, signal: i32) -> Result<bool, &'static str> {
        if SUSPENDING_SIGNALS.contains(&signal) {
            return Err("a signal cannot suspend a WebAssembly program; pause it instead");
        }
        Ok(IGNORED_SIGNALS.contains(&signal))
    }

    fn top(&self, _: Instant, container: &Container) -> Result<Query<Vec<ProcessEntry>>, Failure> {
        let mut command = String::from(container.settings.owner().as_str());
        for argument in &container.settings.spec.process.arguments {
            command.extend([" ", argument.as_str()]);
        }
        let process = ProcessEntry {
            pid: 1,
            uid: 0,
            cpu_ms: container.busy.as_millis(),
            command,
        };
        let mut answer = Some(Ok(Vec::from([process])));
        Ok(Box::new(move |_| answer.take()))
    }

    fn usage(&self, _: Instant, container: &Container) -> Result<Query<ContainerUsage>, Failure> {
        let mut answer = Some(Ok(ContainerUsage {
            cpu_us: container.busy.as_nanos() / 1000,
            memory_bytes: container.memory_bytes as u64,
            memory_limit_bytes: container.reserved_bytes as u64,
            pids: 1,
            ..ContainerUsage::default()
        }));
        Ok(Box::new(move |_| answer.take()))
    }

    fn status(&self, container: &Container) -> RuntimeStatus {
        let is_initialised = self.has_blocked || self.burst >= STARTUP_CPU_TIME;
        RuntimeStatus {
            condition: if is_initialised {
                UP
            } else {
                Condition::Initializing
            },
            // The exit of the last slice must not be replaced before `step` has returned it.
            is_on_core: matches!(self.stage, Stage::OnWorker(_)) || self.exit.is_some(),
            is_cpu_bound: self.is_cpu_bound(),
            has_connections: self.links.has_clients(self.program.is_http_handler()),
            memory_bytes: container.memory_bytes as u64,
            memory_limit_bytes: Some(self.memory_bytes_max(container) as u64),
            ..RuntimeStatus::default()
        }
    }
}
