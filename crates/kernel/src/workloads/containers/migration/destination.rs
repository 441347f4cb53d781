//! Migration destination: fills a new instance with the source's state.
//!
//! Invariant: the program's entry point is not called before `Commit`.

use super::saved::SavedContainer;
use super::wire::{MigrationMessage, UNEXPECTED, VERSION, bulk, decode};
use super::{ENDED, MigrationOutcome, Transfer};
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::containers::container::{Container, State};
use crate::workloads::containers::program::ProgramError;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use rayos_peer::bulk::BulkService;
use rayos_wasi::transit::Transit;

pub enum MigrationDestination {
    /// The program is being loaded.
    Starting,
    Receiving,
    Complete(Box<SavedContainer>),
    /// Waiting for the program to re-enter its system call.
    Resuming {
        broken: usize,
    },
}

impl MigrationDestination {
    pub fn step(
        &mut self,
        transfer: &mut Transfer,
        container: Option<&mut Container>,
        cx: &mut KernelContext,
    ) -> Result<(), ProgramError> {
        let container = container.ok_or(ENDED)?;
        match (&*self, container.state) {
            (Self::Starting, State::Starting) => return Ok(()),
            (Self::Starting, State::Running) => self.send_hello(transfer, container, cx)?,
            (_, State::Running) => {}
            (_, State::Paused | State::Stopping) => return Err(ENDED.into()),
            _ => return Err(format!("at the destination: {}", container.exit_reason)),
        }
        while !matches!(self, Self::Resuming { .. })
            && self.maybe_receive(transfer, container, cx)?
        {}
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
            None => instance.wasi_mut().transit = Some(Box::new(Transit::for_destination())),
        }
        transfer.suspend_probes(container);
        let (now, ticket) = (cx.now(), &transfer.ticket);
        let stream = bulk(cx)?.open(now, ticket.other_node, BulkService::Containers);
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

    /// Takes the next message once the engine is done with the one before.
    fn maybe_receive(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        let now = cx.now();
        let transit = container.instance().map(|it| &mut it.wasi_mut().transit);
        let Some(transit) = transit.filter(|it| it.as_ref().is_none_or(|it| it.batch.is_none()))
        else {
            return Ok(false);
        };
        let Some((message, payload)) = transfer.receive(cx)? else {
            return Ok(false);
        };
        match (core::mem::replace(self, Self::Receiving), message, transit) {
            (Self::Receiving, MigrationMessage::Pages(mut batch), Some(transit)) => {
                batch.bytes = payload;
                transit.batch = Some(batch);
                container.run_now(now);
            }
            (Self::Receiving, MigrationMessage::Output, _) => transfer.stdout.add(&payload),
            (Self::Receiving, MigrationMessage::State, _) => {
                *self = Self::Complete(decode(&payload)?.0);
                // Packets that the source forwards may overtake `Commit`.
                cx.get_mut::<Network>()
                    .hold(container.address.ok_or(ENDED)?);
                transfer.wire.send(&MigrationMessage::Complete, &[]);
            }
            (Self::Complete(saved), MigrationMessage::Commit, _) => {
                transfer.resume_probes(container);
                let broken = container.restore(now, *saved, cx.get_mut::<Network>().tcp_mut());
                container.stdout = core::mem::take(&mut transfer.stdout);
                container.thaw(now);
                transfer.move_address(container, cx);
                *self = Self::Resuming { broken };
            }
            _ => return Err(UNEXPECTED.into()),
        }
        Ok(true)
    }

    pub fn on_failure(&self, why: ProgramError) -> MigrationOutcome {
        match *self {
            Self::Resuming { broken } => MigrationOutcome::Arrived { broken },
            _ => MigrationOutcome::Missed(why),
        }
    }
}
