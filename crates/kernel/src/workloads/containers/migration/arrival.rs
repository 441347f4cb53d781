//! The destination's side: fills a new instance with what the source sends.
//!
//! Invariant: the program's entry is not called before `Go`.

use super::saved::SavedContainer;
use super::wire::{Message, UNEXPECTED, VERSION, bulk, decode};
use super::{ENDED, Outcome, Transfer};
use crate::net::network::Network;
use crate::subsystem::Around;
use crate::workloads::containers::container::{Container, State};
use crate::workloads::containers::program::Trouble;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use rayos_peer::bulk::BulkService;
use rayos_wasi::transit::Transit;

pub enum Arrival {
    /// Its program is being loaded.
    Starting,
    Receiving,
    Complete(Box<SavedContainer>),
    /// Until the program is back in its system call.
    Resuming {
        broken: usize,
    },
}

impl Arrival {
    pub fn step(
        &mut self,
        transfer: &mut Transfer,
        container: Option<&mut Container>,
        around: &mut Around,
    ) -> Result<(), Trouble> {
        let container = container.ok_or(ENDED)?;
        match (&*self, container.state) {
            (Self::Starting, State::Starting) => return Ok(()),
            (Self::Starting, State::Running) => self.greet(transfer, container, around)?,
            (_, State::Running) => {}
            (_, State::Paused | State::Stopping) => return Err(ENDED.into()),
            _ => return Err(format!("at the destination: {}", container.ending)),
        }
        while !matches!(self, Self::Resuming { .. })
            && self.maybe_receive(transfer, container, around)?
        {}
        if let Self::Resuming { broken } = *self
            && container
                .instance()
                .is_some_and(|it| it.world_mut().transit.is_none())
        {
            transfer.wire.send(&Message::Running, &[]);
            transfer.outcome = Some(Outcome::Arrived { broken });
        }
        Ok(())
    }

    fn greet(
        &mut self,
        transfer: &mut Transfer,
        container: &mut Container,
        around: &mut Around,
    ) -> Result<(), Trouble> {
        let instance = container.instance().ok_or(ENDED)?;
        match instance.handler() {
            Some(handler) => handler.is_held = true,
            None => instance.world_mut().transit = Some(Box::new(Transit::arriving())),
        }
        transfer.suspend_probes(container);
        let (now, ticket) = (around.now(), &transfer.ticket);
        let stream = bulk(around)?.open(now, ticket.other_node, BulkService::Containers);
        transfer.wire.stream = Some(stream.map_err(|it| it.to_string())?);
        transfer.wire.send(
            &Message::Hello {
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
        around: &mut Around,
    ) -> Result<bool, Trouble> {
        let now = around.now();
        let transit = container.instance().map(|it| &mut it.world_mut().transit);
        let Some(transit) = transit.filter(|it| it.as_ref().is_none_or(|it| it.batch.is_none()))
        else {
            return Ok(false);
        };
        let Some((message, payload)) = transfer.receive(around)? else {
            return Ok(false);
        };
        match (core::mem::replace(self, Self::Receiving), message, transit) {
            (Self::Receiving, Message::Pages(mut batch), Some(transit)) => {
                batch.bytes = payload;
                transit.batch = Some(batch);
                container.hurry(now);
            }
            (Self::Receiving, Message::Output, _) => transfer.printed.add(&payload),
            (Self::Receiving, Message::State, _) => {
                *self = Self::Complete(decode(&payload)?.0);
                // What the source passes on may overtake `Go`.
                around
                    .get_mut::<Network>()
                    .hold(container.address.ok_or(ENDED)?);
                transfer.wire.send(&Message::Complete, &[]);
            }
            (Self::Complete(saved), Message::Go, _) => {
                transfer.resume_probes(container);
                let broken = container.restore(now, *saved, around.get_mut::<Network>().tcp_mut());
                container.printed = core::mem::take(&mut transfer.printed);
                container.thaw(now);
                transfer.move_address(container, around);
                *self = Self::Resuming { broken };
            }
            _ => return Err(UNEXPECTED.into()),
        }
        Ok(true)
    }

    pub fn on_failure(&self, why: Trouble) -> Outcome {
        match *self {
            Self::Resuming { broken } => Outcome::Arrived { broken },
            _ => Outcome::Missed(why),
        }
    }
}
