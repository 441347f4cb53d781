//! Migration source: pre-copies memory, then stops the program.
//!
//! Invariant: after a failure before `Commit`, the program resumes here; after `Commit`, it never does.

use super::saved::SavedLinks;
use super::wire::{MigrationMessage, UNEXPECTED, VERSION};
use super::{ENDED, MigrationOutcome, MigrationStats, SHORT_OF_MEMORY, Transfer};
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::containers::container::{Container, State};
use crate::workloads::containers::program::ProgramError;
use alloc::boxed::Box;
use rayos_base::time::{Duration, Instant};
use rayos_wasi::pages::DirtyPageScanner;
use rayos_wasi::transit::{Transit, TransitGoal};

/// The program is stopped after a pass with at most this many dirty pages.
const CONVERGED_PAGES: usize = 8;
/// Pass limit for a program that dirties memory faster than it is copied.
const PASSES_MAX: u32 = 6;
/// Maximum time without progress; longer than a handler's request may take.
const TIMEOUT: Duration = Duration::from_secs(12);
/// Maximum time without progress while the program is stopped and clients wait.
const STOPPED_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Stage {
    #[default]
    Offered,
    Greeted,
    Copying,
    /// Waiting for the destination to acknowledge the pass.
    Copied,
    /// Waiting for the program's next system call, or the end of a handler's request.
    Stopping,
    /// The last pass.
    Stopped,
    Sent,
    HandedOver,
}

#[derive(Default)]
pub struct MigrationSource {
    stage: Stage,
    passes: u32,
    /// Pages sent in the latest pass.
    pages: usize,
    /// The last time the program was known to be running.
    ran_at: Instant,
    stdout_offset: u64,
    links: SavedLinks,
}

impl MigrationSource {
    pub fn step(
        &mut self,
        transfer: &mut Transfer,
        container: Option<&mut Container>,
        cx: &mut KernelContext,
    ) -> Result<(), ProgramError> {
        let now = cx.now();
        transfer.wire.accept(transfer.ticket.other_node, cx)?;
        let message = transfer.receive(cx)?.map(|(message, _)| message);
        match (
            self.stage,
            message,
            container.filter(|it| it.state == State::Running),
        ) {
            (Stage::HandedOver, Some(MigrationMessage::Running), _) => {
                transfer.outcome = Some(MigrationOutcome::Left(Some(MigrationStats {
                    pause_ns: now.since(self.ran_at).as_nanos(),
                    sent_bytes: transfer.wire.sent_bytes,
                    connections: self.links.used.len(),
                })));
            }
            // Removal can wait until the downtime is over, unless the container could be started again.
            (Stage::HandedOver, None, frozen) => transfer.must_remove = frozen.is_none(),
            (_, _, None) => return Err(ENDED.into()),
            (
                Stage::Offered,
                Some(MigrationMessage::Hello {
                    version: VERSION,
                    migration,
                }),
                Some(container),
            ) if migration == transfer.ticket.number => self.on_hello(transfer, container, cx)?,
            (Stage::Sent, Some(MigrationMessage::Complete), Some(container)) => {
                transfer.wire.send(&MigrationMessage::Commit, &[]);
                container.links.reset_all(cx.get_mut::<Network>().tcp_mut());
                transfer.move_address(container, cx);
                self.stage = Stage::HandedOver;
            }
            (_, Some(_), _) => return Err(UNEXPECTED.into()),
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

    fn on_hello(
        &mut self,
        transfer: &mut Transfer,
        container: &Container,
        cx: &KernelContext,
    ) -> Result<(), ProgramError> {
        if cx.spare_bytes() <= 2 * DirtyPageScanner::bytes_for(container.reserved_bytes) {
            return Err(SHORT_OF_MEMORY.into());
        }
        self.send_output(transfer, container);
        self.stage = Stage::Greeted;
        Ok(())
    }

    fn send_output(&mut self, transfer: &mut Transfer, container: &Container) {
        let bytes = container
            .stdout
            .read_from(&mut self.stdout_offset, usize::MAX);
        transfer.wire.send(&MigrationMessage::Output, &bytes);
    }

    /// Goes to the next stage if it can.
    fn maybe_advance(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        let now = cx.now();
        // Wait for a running probe, because migrating would break its connection.
        let is_probed =
            !container.links.pipes.is_empty() && now.since(transfer.progress_at) < STOPPED_TIMEOUT;
        let Some(instance) = container.instance() else {
            return Ok(false);
        };
        let is_handler = instance.handler().is_some();
        let transit = &mut instance.wasi_mut().transit;
        self.stage = match self.stage {
            Stage::Greeted if is_handler => Stage::Copied,
            Stage::Greeted if transit.is_none() => {
                let scanner = DirtyPageScanner::new(u64::from_le_bytes(cx.seed()));
                *transit = Some(Box::new(Transit::for_source(scanner)));
                Stage::Copying
            }
            Stage::Copied if is_probed || !transfer.wire.is_delivered(cx) => return Ok(false),
            Stage::Copied if self.pages > CONVERGED_PAGES && self.passes < PASSES_MAX => {
                self.pages = 0;
                Stage::Copying
            }
            Stage::Copied => {
                if let Some(transit) = transit {
                    (transit.goal, transit.wants_batch) = (TransitGoal::Stop, true);
                } else if let Some(handler) = instance.handler() {
                    handler.is_held = true;
                }
                transfer.suspend_probes(container);
                container.run_now(now);
                (self.ran_at, transfer.progress_at) = (now, now);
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
                if !is_handler && !self.maybe_end_pass(transfer, container, cx)? {
                    return Ok(false);
                }
                self.on_pass(transfer, container, cx)?
            }
            _ => return Ok(false),
        };
        Ok(true)
    }

    /// Sends the engine's batch and requests the next. Returns whether the pass is complete.
    fn maybe_end_pass(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        let instance = container.instance().ok_or(ENDED)?;
        let transit = instance.wasi_mut().transit.as_mut().ok_or(ENDED)?;
        if let Some(mut batch) = transit.batch.take() {
            let (bytes, ends_pass) = (core::mem::take(&mut batch.bytes), batch.ends_pass);
            self.pages += batch.numbers.len();
            transfer.wire.send(&MigrationMessage::Pages(batch), &bytes);
            if ends_pass {
                return Ok(true);
            }
        }
        transfer.flush(cx);
        if transfer.wire.is_flushed() && !core::mem::replace(&mut transit.wants_batch, true) {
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
        let (bytes, links) = container.save(is_ready, cx)?;
        self.send_output(transfer, container);
        transfer.wire.send(&MigrationMessage::State, &bytes);
        self.links = links;
        Ok(Stage::Sent)
    }

    pub fn on_failure(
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
            container
                .links
                .restore(now, &self.links, cx.get_mut::<Network>().tcp_mut());
            transfer.resume_probes(container);
            container.thaw(now);
        }
        MigrationOutcome::Kept(why)
    }
}
