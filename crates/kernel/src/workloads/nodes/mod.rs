//! The life of nodes: draining, maintenance, removal and power-off.

pub(crate) mod evacuation;
pub(crate) mod maintenance;
pub(crate) mod moves;
pub(crate) mod power_off;
pub(crate) mod removal;

use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::notary::Notary;
use crate::cluster::objects::ObjectStore;
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, Subsystem, SubsystemEntry, uses};
use crate::workloads::containers::Containers;
use crate::workloads::schedule::{IDLE_ROUND, RoundCursor, Scheduler};
use crate::workloads::vm::Guests;
use alloc::boxed::Box;
pub use moves::{drain_this_node, has_replicas_here, movable_replicas};
pub(crate) use power_off::power_off_cluster;
use rayos_base::oneshot::Receiver;

uses!(Nodes: Storage, Cluster, Containers, Guests, Database, Notary, ObjectStore, Scheduler);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[removal::COMMANDS],
    ..SubsystemEntry::with_constructor(|_| Box::<Nodes>::default())
};

#[derive(Default)]
pub struct Nodes {
    power_off: power_off::PowerOffAgent,
    finishing_removal: Option<Receiver<Result<(), Failure>>>,
    rounds: RoundCursor,
}

impl Nodes {
    fn finish_removal(&mut self, cx: &mut KernelContext) {
        self.finishing_removal.take_if(|it| it.is_ready());
        if self.finishing_removal.is_none()
            && cx.get::<Database>().is_leader()
            && let Some(node) = removal::unfinished_removal(cx)
        {
            let task = cx.start_task(removal::STEP_TIMEOUT, async move |mut cx| {
                if removal::finish(&mut cx, node).await.is_err() {
                    cx.sleep(IDLE_ROUND).await;
                }
                Ok(())
            });
            self.finishing_removal = Some(task);
        }
    }
}

impl Subsystem for Nodes {
    fn receive(&mut self, cx: &mut KernelContext) {
        if self.rounds.maybe_advance(cx) {
            self.power_off.round(cx);
            self.finish_removal(cx);
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}
