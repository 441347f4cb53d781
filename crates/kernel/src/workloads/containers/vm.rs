//! The runtime of scheduled virtual machines.
//!
//! The hypervisor's subsystem, `Guests`, runs the machine. This runtime only creates, fences, moves and deletes it, so
//! that a machine has the same life cycle and the same reconciler as a container.

use super::container::Container;
use super::fence::KILL_REASON;
use super::migration::MigrationTicket;
use super::runtime::{Condition, Host, Migration, Process, Program, ProgramError, RuntimeStatus};
use super::status::OUTPUT_LINES;
use super::{ContainerSettings, ContainerTable, Lookup};
use crate::subsystem::KernelContext;
use crate::workloads::name::Name;
use crate::workloads::stdout::StdoutBuffer;
use crate::workloads::vm::Guests;
use crate::workloads::vm::scheduled::{MachineState, MigrationHandle};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_planner::run::StopOptions;
use rayos_planner::state::{MigrationOutcome, MigrationStats, UNKNOWN_CONNECTIONS};
use rayos_reconciler::{DRAIN_MAX, Exit};
use rayos_service_spec::VmSpec;
use rayos_service_spec::runtime::RuntimeKind;

/// How long a guest must run before it counts as up.
const UP_AFTER: Duration = Duration::from_secs(1);
/// How often the power button is pressed during a stop. A guest that is still booting misses the first presses.
const BUTTON_INTERVAL: Duration = Duration::from_millis(50);

struct VmProgram {
    name: Name,
    spec: Arc<VmSpec>,
}

struct VmProcess {
    program: Rc<VmProgram>,
    stage: Stage,
    up_after: Duration,
}

enum Stage {
    Created,
    Booting,
    On(Condition),
    /// The machine is kept, with its console's output, until the next process starts it again.
    Off,
    Stopping {
        kill_at: Instant,
        retry_at: Instant,
        /// What to report once the machine is gone, unless the life cycle knows of the end already.
        exit: Option<Exit>,
    },
    Deleted,
}

/// Returns the program of a virtual machine, which needs no loading. A container gets `None`.
pub(super) fn program_of(settings: &ContainerSettings) -> Option<Rc<dyn Program>> {
    Some(Rc::new(VmProgram {
        spec: settings.vm.clone()?,
        name: settings.name.clone(),
    }))
}

impl Program for VmProgram {
    fn runtime(&self) -> RuntimeKind {
        RuntimeKind::Vm
    }

    fn engine_name(&self) -> &'static str {
        "vm"
    }

    fn block_volumes(&self, _: &Container) -> Vec<String> {
        Vec::from([self.spec.volume.clone()])
    }

    fn can_migrate(&self, _: &Container) -> bool {
        true
    }

    fn create_process(self: Rc<Self>) -> Box<dyn Process> {
        Box::new(VmProcess {
            program: self,
            stage: Stage::Created,
            up_after: UP_AFTER,
        })
    }
}

impl VmProcess {
    fn begin_stop(&mut self, deadline: Instant, new_exit: Option<Exit>) {
        match &mut self.stage {
            Stage::Deleted => {}
            Stage::Stopping {
                kill_at, retry_at, ..
            } => {
                *kill_at = deadline.min(*kill_at);
                *retry_at = deadline.min(*retry_at);
            }
            _ => {
                self.stage = Stage::Stopping {
                    kill_at: deadline,
                    retry_at: Instant::ZERO,
                    exit: new_exit,
                };
            }
        }
    }

    /// Shuts the machine down or kills it, and deletes it once it is off.
    fn advance_stop(&mut self, cx: &mut KernelContext) -> Option<Exit> {
        let now = cx.now();
        let Stage::Stopping {
            kill_at,
            retry_at,
            exit,
        } = &mut self.stage
        else {
            return None;
        };
        if now < *retry_at {
            return None;
        }

        *retry_at = now + BUTTON_INTERVAL;
        let guests = cx.get_mut::<Guests>();
        if !guests.maybe_unschedule(&self.program.name, now < *kill_at) {
            return None;
        }
        let exit = exit.take();
        self.stage = Stage::Deleted;
        exit
    }

    /// Follows the state of a machine that has been started. Returns the exit if the machine is off or gone.
    fn watch(&mut self, container: &mut Container, cx: &KernelContext) -> Option<Exit> {
        let condition = match cx.get::<Guests>().scheduled_state(&self.program.name) {
            Some(MachineState::Changing) if matches!(self.stage, Stage::Booting) => return None,
            Some(MachineState::Changing | MachineState::Migrated) => Condition::Initializing,
            Some(MachineState::Running) => Condition::Up {
                after: self.up_after,
            },
            Some(MachineState::Paused) => Condition::Paused,
            Some(MachineState::Off(why, console)) => {
                container.stdout = StdoutBuffer::default();
                console.visit_lines(OUTPUT_LINES, |line| {
                    container.stdout.append(line.as_bytes());
                    container.stdout.append(b"\n");
                });
                return Some(Exit::failed(why));
            }
            // A machine that has migrated away removes itself, and must not start here again.
            None => return Some(Exit::stopped(None)),
        };
        self.stage = Stage::On(condition);
        None
    }
}

impl Process for VmProcess {
    fn poll_start(
        &mut self,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        match self.stage {
            // The migration completes the start of a placeholder.
            _ if host.container().is_placeholder() => {}
            Stage::Created => {
                let now = cx.now();
                let VmProgram { name, spec } = &*self.program;
                let guests = cx.get_mut::<Guests>();
                guests
                    .start_scheduled(now, name, VmSpec::clone(spec))
                    .map_err(|it| it.text)?;
                self.stage = Stage::Booting;
            }
            _ => {}
        }
        Ok(matches!(self.stage, Stage::On(_)))
    }

    fn step(&mut self, host: &mut Host<'_>, cx: &mut KernelContext) -> Option<Exit> {
        let container = host.container();
        match self.stage {
            Stage::Off if !container.is_alive() => self.begin_stop(Instant::ZERO, None),
            Stage::Booting | Stage::On(_) => return self.watch(container, cx),
            _ => {}
        }
        self.advance_stop(cx)
    }

    fn next_deadline(&self, _: &Container) -> Option<Instant> {
        match self.stage {
            Stage::Stopping { retry_at, .. } => Some(retry_at),
            _ => None,
        }
    }

    fn stop(&mut self, now: Instant, _: &ContainerSettings, options: StopOptions) -> Option<Exit> {
        let kill_at = match options {
            StopOptions::KILL => Instant::ZERO,
            _ => now + DRAIN_MAX,
        };
        self.begin_stop(kill_at, Some(Exit::stopped(None)));
        let must_wait = matches!(self.stage, Stage::Stopping { kill_at, .. } if now < kill_at);
        (!must_wait).then(|| Exit::stopped(None))
    }

    fn kill(&mut self) {
        self.begin_stop(Instant::ZERO, None);
    }

    fn on_ended(&mut self, _: &mut Container) {
        match &mut self.stage {
            Stage::Stopping { exit, .. } => *exit = None,
            Stage::Deleted => {}
            _ => self.stage = Stage::Off,
        }
    }

    fn is_released(&self, container: &Container) -> bool {
        match self.stage {
            Stage::Deleted => true,
            Stage::Off => container.is_alive(),
            _ => false,
        }
    }

    fn set_fenced(&mut self, is_fenced: bool, cx: &mut KernelContext) {
        let guests = cx.get_mut::<Guests>();
        let name = &self.program.name;
        let is_applied = match self.stage {
            Stage::Deleted => true,
            // A user may have started the machine during the restart delay.
            Stage::Created | Stage::Off => {
                let state = guests.scheduled_state(name);
                matches!(state, None | Some(MachineState::Off(..)))
                    || guests.maybe_set_fenced(name, is_fenced)
            }
            Stage::Booting | Stage::On(_) => guests.maybe_set_fenced(name, is_fenced),
            Stage::Stopping { .. } => false,
        };

        // A machine that is starting or stopping cannot be paused.
        if is_fenced && !is_applied {
            let exit = Exit::failed(format_args!("killed {KILL_REASON}"));
            self.begin_stop(Instant::ZERO, Some(exit));
        }
        if let Stage::Stopping {
            kill_at: Instant::ZERO,
            ..
        } = self.stage
        {
            guests.maybe_unschedule(&self.program.name, false);
        }
    }

    fn status(&self, _: &Container) -> RuntimeStatus {
        let mut status = RuntimeStatus::default();
        if let Stage::On(condition) = self.stage {
            status.condition = condition;
        }
        status
    }
}

struct VmMigration {
    name: String,
    other_node: u8,
    side: Side,
    failure: Option<String>,
}

enum Side {
    /// The destination does not accept the machine before it has seen the plan.
    SourceWaiting,
    SourceReady,
    Sending(MigrationHandle),
    DestinationNew,
    Receiving,
}

pub(super) fn begin_migration(
    mut ticket: MigrationTicket,
) -> Result<Box<dyn Migration>, &'static str> {
    Ok(Box::new(VmMigration {
        name: ticket.names.pop().ok_or("it has no machine")?,
        other_node: ticket.other_node,
        side: if ticket.is_source {
            Side::SourceWaiting
        } else {
            Side::DestinationNew
        },
        failure: None,
    }))
}

impl VmMigration {
    fn step_source(&mut self, cx: &mut KernelContext) -> Option<MigrationOutcome> {
        if matches!(self.side, Side::SourceReady) && self.failure.is_none() {
            match MigrationHandle::begin(cx, &self.name, self.other_node) {
                Ok(handle) => self.side = Side::Sending(handle),
                Err(failure) => self.failure = Some(failure.text),
            }
        }

        let handle = match &self.side {
            Side::Sending(handle) => Some(handle),
            _ => None,
        };
        let why = match handle.and_then(|it| it.ended.try_recv()?.ok()) {
            Some(Ok(())) => String::new(),
            Some(Err(failure)) => failure.text,
            None => self.failure.take()?,
        };

        let state = cx.get::<Guests>().scheduled_state(&self.name);
        if state.is_some_and(|it| !matches!(it, MachineState::Migrated)) {
            return Some(MigrationOutcome::Kept(why));
        }
        let moved = handle.and_then(|it| it.stats.try_recv()?.ok());
        Some(MigrationOutcome::Left(moved.map(|it| MigrationStats {
            pause_ns: it.downtime.as_nanos(),
            sent_bytes: it.sent_bytes as u64,
            connections: UNKNOWN_CONNECTIONS,
        })))
    }

    fn step_destination(
        &mut self,
        table: &mut ContainerTable,
        cx: &mut KernelContext,
    ) -> Option<MigrationOutcome> {
        let now = cx.now();
        let guests = cx.get_mut::<Guests>();
        if matches!(self.side, Side::DestinationNew) {
            guests.expect_migration(Some(&self.name));
            self.side = Side::Receiving;
        }

        let placeholder = table.workload_mut(&self.name);
        let outcome = match placeholder.filter(|it| it.is_alive()) {
            Some(placeholder) if guests.has_expected_vm_arrived() => {
                // The machine counts as up at once. If this node were drained before that, the machine would be
                // replaced and not migrated.
                if let Some(process) = placeholder.process_as_mut::<VmProcess>()
                    && matches!(process.stage, Stage::Created)
                {
                    let after = Duration::ZERO;
                    process.up_after = after;
                    process.stage = Stage::On(Condition::Up { after });
                    placeholder.finish_start(now, Ok(()));
                }
                MigrationOutcome::Arrived {
                    broken: UNKNOWN_CONNECTIONS,
                }
            }
            Some(_) => MigrationOutcome::Missed(self.failure.take()?),
            // Nothing would stop the machine if it arrived now.
            None => MigrationOutcome::Missed("it has stopped".into()),
        };
        guests.expect_migration(None);
        Some(outcome)
    }
}

impl Migration for VmMigration {
    fn step(
        &mut self,
        table: &mut ContainerTable,
        cx: &mut KernelContext,
    ) -> Option<MigrationOutcome> {
        match self.side {
            Side::DestinationNew | Side::Receiving => self.step_destination(table, cx),
            _ => self.step_source(cx),
        }
    }

    fn cancel(&mut self, why: String) {
        self.failure.get_or_insert(why);
    }

    fn on_peer_ready(&mut self) {
        if matches!(self.side, Side::SourceWaiting) {
            self.side = Side::SourceReady;
        }
    }
}
