//! Live migration of a running container to another node.
//!
//! The program must move with its memory and its TCP connections, pause only briefly, and never run on both nodes, even
//! if one of them fails midway. This module moves WebAssembly programs. The scheduler starts a migration on both nodes,
//! and each node reports whether it ends up with the container.
//!
//! While the program runs, the source copies its memory in *passes*, each of which sends the pages that have changed
//! since the last. The source then stops the program at a system call, and sends the last pages and all other state.
//! Once the destination has everything, the source sends `Commit`. The container has an IP address of its own, its
//! *floating address*, which moves with it, so its connections survive. An HTTP handler has no memory to copy, and is
//! stopped between two requests.
//!
//! Limits: a node takes part in one migration at a time.
//!
//! Invariants: at most one of the two nodes ever runs the program again. The source resumes the program after a failure
//! before `Commit`, but never after it. The destination does not call the program's entry point before `Commit`.

pub(super) mod interpreted;
#[cfg(target_os = "none")]
pub(crate) mod native;
pub mod saved;
pub mod wire;

use self::wire::{MigrationMessage, MigrationStream};
use super::process::WasmProcess;
use super::program::ProgramError;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::containers::container::{Container, Role};
use crate::workloads::containers::migration::MigrationTicket;
use crate::workloads::containers::probe::Probes;
use crate::workloads::containers::runtime::Migration;
use crate::workloads::containers::{ContainerTable, Lookup};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::time::{Duration, Instant};
use rayos_planner::state::{MigrationOutcome, MigrationStats};
use rayos_reconciler::State;
use rayos_transport::bulk::BulkService;
use rayos_wasi::transit::{DirtyPageScanner, EngineMigration, MigrationGoal};
use saved::{SavedContainer, SavedLinks};
use wire::{UNEXPECTED_MESSAGE, VERSION, bulk_streams, decode};

const ENDED: &str = "the container has stopped";
const SHORT_OF_MEMORY: &str = "its node is short of memory";

/// Once a copy pass finds no more than this many dirty pages, the program is stopped for the final pass.
const CONVERGED_PAGES: usize = 8;
/// The maximum number of copy passes. It is reached if a program changes its memory faster than the pages can be
/// copied.
const PASSES_MAX: u32 = 6;
/// How long a migration may go without progress. It is longer than a handler may take for one request, because the
/// source must wait for the end of the current request.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum time without progress while the program is stopped and clients wait.
const STOPPED_TIMEOUT: Duration = Duration::from_secs(2);

struct WasmMigration {
    side: Side,
    transfer: Transfer,
}

enum Side {
    Source(MigrationSource),
    Destination(MigrationDestination),
}

/// State common to both sides.
struct Transfer {
    ticket: MigrationTicket,
    destination: IpAddr,
    wire: MigrationStream,
    progress_at: Instant,
    /// The container's health probes. They are moved here while the program is stopped, so that they do not run and
    /// fail.
    probes: Option<Probes>,
    failure: Option<ProgramError>,
    outcome: Option<MigrationOutcome>,
}

/// Begins a migration. At the destination, call this in the same tick that adds the container. Otherwise the program
/// could start from its beginning before the migration holds it back.
pub(in crate::workloads::containers) fn begin(
    now: Instant,
    ticket: MigrationTicket,
) -> Result<Box<dyn Migration>, &'static str> {
    let side = if ticket.is_source {
        Side::Source(MigrationSource::default())
    } else {
        Side::Destination(MigrationDestination::Starting)
    };
    let destination = ticket.destination;
    let transfer = Transfer {
        ticket,
        destination: destination.ok_or("the destination has left the cluster network")?,
        wire: MigrationStream::default(),
        progress_at: now,
        probes: None,
        failure: None,
        outcome: None,
    };
    Ok(Box::new(WasmMigration { side, transfer }))
}

impl Migration for WasmMigration {
    fn cancel(&mut self, why: String) {
        self.transfer.failure.get_or_insert(why);
    }

    fn step(
        &mut self,
        table: &mut ContainerTable,
        cx: &mut KernelContext,
    ) -> Option<MigrationOutcome> {
        let Self { side, transfer } = self;
        let name = transfer.ticket.names.first();
        let mut container = name.and_then(|it| table.workload_mut(it));
        if transfer.failure.is_none() {
            let container = container.as_deref_mut();
            let stepped = match side {
                Side::Source(it) => it.step(transfer, container, cx),
                Side::Destination(it) => it.step(transfer, container, cx),
            };
            transfer.failure = stepped.err();
        }

        let is_on_worker = container
            .as_ref()
            .is_some_and(|it| it.runtime_status().is_on_core);
        if !is_on_worker && let Some(why) = transfer.failure.take() {
            transfer
                .wire
                .send(&MigrationMessage::Failed(why.clone()), &[]);
            let outcome = match side {
                Side::Source(it) => it.on_failure(why, transfer, container, cx),
                Side::Destination(MigrationDestination::Resuming { broken }) => {
                    MigrationOutcome::Arrived { broken: *broken }
                }
                Side::Destination(_) => MigrationOutcome::Missed(why),
            };
            transfer.outcome = Some(outcome);
            cx.with(Network::release_held_segments);
        }

        match transfer.outcome {
            None => transfer.flush(cx),
            Some(_) => transfer.wire.close(cx),
        }
        transfer.outcome.take()
    }
}

impl Transfer {
    fn flush(&mut self, cx: &mut KernelContext) {
        if self.wire.flush(cx) {
            self.progress_at = cx.now();
        }
    }

    fn receive(
        &mut self,
        cx: &mut KernelContext,
    ) -> Result<Option<(MigrationMessage, Vec<u8>)>, ProgramError> {
        let message = self.wire.receive(cx)?;
        if message.is_some() {
            self.progress_at = cx.now();
        }
        Ok(message)
    }

    fn suspend_probes(&mut self, container: &mut Container) {
        container.probes.cancel();
        self.probes = Some(core::mem::take(&mut container.probes));
    }

    fn resume_probes(&mut self, container: &mut Container) {
        if let Some(probes) = self.probes.take() {
            container.probes = probes;
        }
    }

    /// Updates this node's routes, so that packets for the container's floating address go to the destination node. The
    /// rest of the cluster learns the new route later, from the scheduler.
    fn move_address(&self, container: &Container, cx: &mut KernelContext) {
        let route = container.network.address.map(|it| (it, self.destination));
        cx.get_mut::<Network>()
            .update_floating_routes(|routes| routes.extend(route));
        cx.with(Network::release_held_segments);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Stage {
    #[default]
    Offered,
    Greeted,
    Copying,
    /// A pass has been sent. The source is waiting for the destination to acknowledge all of its bytes.
    Copied,
    /// Waiting for the program's next system call, or the end of a handler's request.
    Stopping,
    /// The program is stopped for the final copy pass.
    Stopped,
    Sent,
    HandedOver,
}

#[derive(Default)]
struct MigrationSource {
    stage: Stage,
    passes: u32,
    /// Pages sent in the latest pass.
    pages: usize,
    /// The last time the program was known to be running.
    ran_at: Instant,
    links: SavedLinks,
}

impl MigrationSource {
    fn step(
        &mut self,
        transfer: &mut Transfer,
        container: Option<&mut Container>,
        cx: &mut KernelContext,
    ) -> Result<(), ProgramError> {
        let now = cx.now();
        transfer.wire.accept(transfer.ticket.other_node, cx)?;
        let message = transfer.receive(cx)?.map(|(message, _)| message);
        let running = match container {
            Some(container) if container.state() == State::Running => Some(container),
            // The destination owns the container, but has not yet reported that the program runs. While the copy here is
            // in the state `Running`, its program stands still. In any other state this node might restart the copy, so
            // have it removed now.
            Some(container) if self.stage == Stage::HandedOver => {
                container.role = Role::Placeholder;
                None
            }
            _ => None,
        };

        match (self.stage, message, running) {
            (Stage::HandedOver, Some(MigrationMessage::Running), _) => {
                transfer.outcome = Some(MigrationOutcome::Left(Some(MigrationStats {
                    pause_ns: now.since(self.ran_at).as_nanos(),
                    sent_bytes: transfer.wire.sent_bytes,
                    connections: self.links.used.len(),
                })));
            }
            (Stage::HandedOver, None, _) => {}
            (_, _, None) => return Err(ENDED.into()),
            (
                Stage::Offered,
                Some(MigrationMessage::Hello {
                    version: VERSION,
                    migration,
                }),
                Some(container),
            ) if migration == transfer.ticket.number => {
                if cx.spare_heap_bytes()
                    <= 2 * DirtyPageScanner::heap_bytes_needed(container.reserved_bytes)
                {
                    return Err(SHORT_OF_MEMORY.into());
                }
                self.stage = Stage::Greeted;
            }
            (Stage::Sent, Some(MigrationMessage::Complete), Some(container)) => {
                transfer.wire.send(&MigrationMessage::Commit, &[]);
                let links = &mut container.wasm().ok_or(ENDED)?.links;
                links.reset_all(cx.get_mut::<Network>().tcp_mut());
                transfer.move_address(container, cx);
                self.stage = Stage::HandedOver;
            }
            (_, Some(_), _) => return Err(UNEXPECTED_MESSAGE.into()),
            (_, None, Some(container)) => while self.maybe_advance(transfer, container, cx)? {},
        }

        let waited = now.since(transfer.progress_at);
        match self.stage {
            Stage::Offered => Ok(()),
            stage if stage >= Stage::Stopped && waited > STOPPED_TIMEOUT => {
                Err("the destination does not answer".into())
            }
            _ if waited > TIMEOUT => Err("the program has made no system call for 12 s".into()),
            _ => Ok(()),
        }
    }

    /// Moves to the next stage if the current one is complete. Returns whether it did.
    fn maybe_advance(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        let now = cx.now();
        // `pipes` are the container's connections within this node, such as that of a health probe in progress. They
        // cannot migrate, so give them up to `STOPPED_TIMEOUT` to finish before the program is stopped.
        let has_pipes = container
            .wasm()
            .is_some_and(|it| !it.links.pipes.is_empty());
        let is_probed = has_pipes && now.since(transfer.progress_at) < STOPPED_TIMEOUT;
        let Some(instance) = container.instance() else {
            return Ok(false);
        };
        let is_handler = instance.handler().is_some();
        let transit = &mut instance.wasi_mut().transit;

        self.stage = match self.stage {
            Stage::Greeted if is_handler => Stage::Copied,
            Stage::Greeted if transit.is_none() => {
                let scanner = DirtyPageScanner::new(u64::from_le_bytes(cx.random_bytes()));
                *transit = Some(Box::new(EngineMigration::for_source(scanner)));
                Stage::Copying
            }
            Stage::Copied if is_probed || !transfer.wire.is_acknowledged(cx) => return Ok(false),
            Stage::Copied if self.pages > CONVERGED_PAGES && self.passes < PASSES_MAX => {
                self.pages = 0;
                Stage::Copying
            }
            Stage::Copied => {
                if let Some(transit) = transit {
                    transit.goal = MigrationGoal::Stop;
                    transit.wants_batch = true;
                } else if let Some(handler) = instance.handler() {
                    handler.is_held = true;
                }
                transfer.suspend_probes(container);
                container.run_now(now);
                self.ran_at = now;
                transfer.progress_at = now;
                Stage::Stopping
            }
            Stage::Stopping => {
                let is_saved = transit.as_ref().is_some_and(|it| it.call.is_some());
                if !is_saved && !instance.handler().is_some_and(|it| it.has_stopped()) {
                    self.ran_at = now;
                    return Ok(false);
                }
                transfer.progress_at = now;
                Stage::Stopped
            }
            Stage::Copying | Stage::Stopped => {
                if !is_handler {
                    let has_pass_ended = self.maybe_end_pass(transfer, container, cx)?;
                    if !has_pass_ended {
                        return Ok(false);
                    }
                }
                self.on_pass(transfer, container, cx)?
            }
            _ => return Ok(false),
        };
        Ok(true)
    }

    /// Sends the batch of changed pages that the WebAssembly engine has collected, and asks the engine for the next
    /// batch. Returns whether the pass is complete.
    fn maybe_end_pass(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        let instance = container.instance().ok_or(ENDED)?;
        let transit = instance.wasi_mut().transit.as_mut().ok_or(ENDED)?;
        if let Some(mut batch) = transit.batch.take() {
            let bytes = core::mem::take(&mut batch.bytes);
            let ends_pass = batch.ends_pass;
            self.pages += batch.numbers.len();
            transfer.wire.send(&MigrationMessage::Pages(batch), &bytes);
            if ends_pass {
                return Ok(true);
            }
        }
        transfer.flush(cx);
        if transfer.wire.is_flushed() && !transit.wants_batch {
            transit.wants_batch = true;
            container.run_now(cx.now());
        }
        Ok(false)
    }

    fn on_pass(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        cx: &mut KernelContext,
    ) -> Result<Stage, ProgramError> {
        self.passes += 1;
        if self.stage == Stage::Copying {
            return Ok(Stage::Copied);
        }
        let is_ready = transfer.probes.as_ref().is_some_and(|it| it.is_ready());
        let saved = container.with_process(|it: &mut WasmProcess, own| it.save(own, is_ready, cx));
        let (bytes, links) = saved.ok_or(ENDED)??;
        transfer.wire.send(&MigrationMessage::State, &bytes);
        self.links = links;
        Ok(Stage::Sent)
    }

    fn on_failure(
        &self,
        why: ProgramError,
        transfer: &mut Transfer,
        container: Option<&mut Container>,
        cx: &mut KernelContext,
    ) -> MigrationOutcome {
        if self.stage == Stage::HandedOver {
            return MigrationOutcome::Left(None);
        }
        if let Some(container) = container {
            let now = cx.now();
            let tcp = cx.get_mut::<Network>().tcp_mut();
            if let Some(process) = container.wasm() {
                process.links.restore(now, &self.links, tcp);
            }
            transfer.resume_probes(container);
            container.resume_program(now);
        }
        MigrationOutcome::Kept(why)
    }
}

enum MigrationDestination {
    /// The program is being loaded.
    Starting,
    Receiving,
    Complete(Box<SavedContainer>),
    /// The state has been restored. The program is rebuilding its call stack, up to the system call at which the source
    /// stopped it. `broken` is the number of connections that were lost.
    Resuming {
        broken: usize,
    },
}

impl MigrationDestination {
    fn step(
        &mut self,
        transfer: &mut Transfer,
        container: Option<&mut Container>,
        cx: &mut KernelContext,
    ) -> Result<(), ProgramError> {
        let container = container.ok_or(ENDED)?;
        match (&*self, container.state()) {
            (Self::Starting, State::Starting) => return Ok(()),
            (Self::Starting, State::Running) => self.send_hello(transfer, container, cx)?,
            (_, State::Running) => {}
            (_, State::Paused | State::Stopping) => return Err(ENDED.into()),
            _ => {
                return Err(format!(
                    "at the destination: {}",
                    container.lifecycle.reason()
                ));
            }
        }

        while !matches!(self, Self::Resuming { .. }) {
            if !self.maybe_receive(transfer, container, cx)? {
                break;
            }
        }

        if let Self::Resuming { broken } = *self
            && container
                .instance()
                .is_some_and(|it| it.wasi_mut().transit.is_none())
        {
            transfer.wire.send(&MigrationMessage::Running, &[]);
            transfer.outcome = Some(MigrationOutcome::Arrived { broken });
        }
        Ok(())
    }

    fn send_hello(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        cx: &mut KernelContext,
    ) -> Result<(), ProgramError> {
        let instance = container.instance().ok_or(ENDED)?;
        match instance.handler() {
            Some(handler) => handler.is_held = true,
            None => {
                instance.wasi_mut().transit = Some(Box::new(EngineMigration::for_destination()))
            }
        }
        transfer.suspend_probes(container);

        let now = cx.now();
        let ticket = &transfer.ticket;
        let stream = bulk_streams(cx)?.open(now, ticket.other_node, BulkService::Containers);
        transfer.wire.stream = Some(stream.map_err(|it| it.to_string())?);
        transfer.wire.send(
            &MigrationMessage::Hello {
                version: VERSION,
                migration: ticket.number,
            },
            &[],
        );
        *self = Self::Receiving;
        Ok(())
    }

    /// Handles the next message from the source, and returns whether it did. No message is handled until the
    /// WebAssembly engine has written the previous batch of pages to the program's memory.
    fn maybe_receive(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        let now = cx.now();
        let Some(instance) = container.instance() else {
            return Ok(false);
        };
        let transit = &mut instance.wasi_mut().transit;
        if transit.as_ref().is_some_and(|it| it.batch.is_some()) {
            return Ok(false);
        }
        let Some((message, payload)) = transfer.receive(cx)? else {
            return Ok(false);
        };

        let previous = core::mem::replace(self, Self::Receiving);
        match (previous, message, transit) {
            (Self::Receiving, MigrationMessage::Pages(mut batch), Some(transit)) => {
                batch.bytes = payload;
                transit.batch = Some(batch);
                container.run_now(now);
            }
            (Self::Receiving, MigrationMessage::State, _) => {
                let (saved, rest) = decode(&payload)?;
                if container.settings.needs_credential() {
                    let (secret, _) = decode::<String>(rest)?;
                    container.adopt_credential(&secret, cx);
                }
                *self = Self::Complete(saved);
                // Start buffering the TCP segments for the container now. Segments that the source forwards may arrive
                // before `Commit`, and this node restores the container's connections only at `Commit`.
                cx.get_mut::<Network>()
                    .hold_segments(container.network.address.ok_or(ENDED)?);
                transfer.wire.send(&MigrationMessage::Complete, &[]);
            }
            (Self::Complete(saved), MigrationMessage::Commit, _) => {
                transfer.resume_probes(container);
                let tcp = cx.get_mut::<Network>().tcp_mut();
                let restore = |it: &mut WasmProcess, own: &mut _| it.restore(now, own, *saved, tcp);
                let broken = container.with_process(restore).ok_or(ENDED)?;
                container.resume_program(now);
                transfer.move_address(container, cx);
                container.role = Role::Own;
                *self = Self::Resuming { broken };
            }
            _ => return Err(UNEXPECTED_MESSAGE.into()),
        }
        Ok(true)
    }
}
