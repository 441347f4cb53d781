//! Live migration of a running container to another node.
//!
//! The scheduler starts it on both nodes, and each reports whether it ends up with the container.
//!
//! Limits: a node takes part in one migration at a time.
//! Invariant: at most one of the two nodes ever runs the program again (see `source` and `destination`).

mod destination;
pub(super) mod interpreted;
#[cfg(target_os = "none")]
pub(super) mod native;
pub mod saved;
mod source;
pub mod wire;

use self::destination::MigrationDestination;
use self::source::MigrationSource;
use self::wire::{MigrationMessage, MigrationStream};
use super::ContainerTable;
use super::container::{Container, InstanceSlot};
use super::probe::Probes;
use super::program::ProgramError;
use super::stdout::StdoutBuffer;
use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::membership::is_on_cluster_network;
use rayos_base::time::Instant;
use serde::{Deserialize, Serialize};

const ENDED: &str = "the container has stopped";
const SHORT_OF_MEMORY: &str = "its node is short of memory";

/// The scheduler's description of a migration, for one node.
pub struct MigrationTicket {
    pub number: u32,
    pub container: String,
    pub is_source: bool,
    pub other_node: u8,
    pub destination: IpAddr,
}

/// The final result of a migration on one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MigrationOutcome {
    /// The source still has the container, for this reason.
    Kept(String),
    /// The source has handed the container over; with statistics if the destination acknowledged that it runs.
    Left(Option<MigrationStats>),
    /// The destination runs the container; `broken` connections were lost.
    Arrived { broken: usize },
    /// The destination has not run the container, for this reason.
    Missed(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MigrationStats {
    /// Downtime: from before the last slice on the source until the source receives `Running`.
    pub pause_ns: u64,
    pub sent_bytes: u64,
    pub connections: usize,
}

pub struct Migration {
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
    wire: MigrationStream,
    progress_at: Instant,
    /// The container's probes, while they are suspended.
    probes: Option<Probes>,
    /// Output received from the source.
    stdout: StdoutBuffer,
    failure: Option<ProgramError>,
    outcome: Option<MigrationOutcome>,
    must_remove: bool,
}

/// The migration that this node takes part in, if any.
#[derive(Default)]
pub struct MigrationSlot(Option<Box<Migration>>);

impl MigrationSlot {
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// At the destination, the container must have been added in this tick.
    pub fn begin(&mut self, now: Instant, ticket: MigrationTicket) {
        let side = match ticket.is_source {
            true => Side::Source(MigrationSource::default()),
            false => Side::Destination(MigrationDestination::Starting),
        };
        let transfer = Transfer {
            ticket,
            wire: MigrationStream::default(),
            progress_at: now,
            probes: None,
            stdout: StdoutBuffer::default(),
            failure: None,
            outcome: None,
            must_remove: false,
        };
        self.0 = Some(Box::new(Migration { side, transfer }));
    }

    /// Requests cancellation; the outcome shows whether it came in time.
    pub fn cancel(&mut self, why: String) {
        if let Some(migration) = &mut self.0 {
            migration.transfer.failure.get_or_insert(why);
        }
    }

    pub fn take_outcome(&mut self) -> Option<MigrationOutcome> {
        let over = self
            .0
            .take_if(|it| it.transfer.outcome.is_some() && !it.transfer.must_remove);
        over?.transfer.outcome
    }

    /// Advances the migration. Call after starting programs and before running their slices.
    pub(super) fn step(&mut self, table: &mut ContainerTable, cx: &mut KernelContext) {
        let Some(migration) = &mut self.0 else {
            return;
        };
        if migration.transfer.outcome.is_none() {
            let container = table.find(&migration.transfer.ticket.container).ok();
            migration.step(container, cx);
        }
        let Transfer {
            ticket,
            must_remove,
            ..
        } = &mut migration.transfer;
        *must_remove = *must_remove
            && table.scheduled(&ticket.container).is_some()
            && !table.maybe_unschedule(cx.now(), &ticket.container);
    }
}

impl Container {
    /// Whether the container's state can be saved.
    pub fn can_migrate(&self) -> bool {
        let is_prepared = self
            .program
            .as_ref()
            .is_some_and(|it| it.exports(rayos_wasi::transit::STATE));
        self.volumes.is_empty() && (self.settings.is_handler || is_prepared)
    }

    /// The container's floating address, if `to` has a route back to it. Connections from that address can migrate.
    pub(super) fn floating_source(&self, to: IpAddr, cx: &KernelContext) -> Option<IpAddr> {
        let network = cx.get::<Network>();
        let is_node = network.view().is_local_address(to)
            || cx
                .get::<Cluster>()
                .peers()
                .any(|it| it.address.address == to);
        let has_route = network.is_floating(to) || (is_node && is_on_cluster_network(to));
        self.address
            .filter(|own| has_route && network.view().is_local_address(*own))
    }
}

impl Migration {
    fn step(&mut self, mut container: Option<&mut Container>, cx: &mut KernelContext) {
        let Self { side, transfer } = self;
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
            .is_some_and(|it| matches!(it.instance, InstanceSlot::OnWorker(_)));
        if let Some(why) = transfer.failure.take_if(|_| !is_on_worker) {
            transfer
                .wire
                .send(&MigrationMessage::Failed(why.clone()), &[]);
            let outcome = match side {
                Side::Source(it) => it.on_failure(why, transfer, container, cx),
                Side::Destination(it) => it.on_failure(why),
            };
            transfer.outcome = Some(outcome);
            cx.with(Network::release_held);
        }
        transfer.must_remove |= matches!(
            transfer.outcome,
            Some(MigrationOutcome::Left(_) | MigrationOutcome::Missed(_))
        );
        match transfer.outcome {
            None => transfer.flush(cx),
            Some(_) => transfer.wire.close(cx),
        }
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
        Ok(self
            .wire
            .receive(cx)?
            .inspect(|_| self.progress_at = cx.now()))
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

    /// Routes the container's address to the destination. Other nodes get the route with the next plan.
    fn move_address(&self, container: &Container, cx: &mut KernelContext) {
        let route = container.address.map(|it| (it, self.ticket.destination));
        cx.get_mut::<Network>()
            .route_floating(|routes| routes.extend(route));
        cx.with(Network::release_held);
    }
}
