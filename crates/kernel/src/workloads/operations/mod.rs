//! What clients do to a container, a service or a project.
//!
//! An operation changes the configuration and waits for the scheduler, or asks the container's node through `remote`.

mod amend;
mod archive;
pub(crate) mod container;
pub(crate) mod execs;
mod logs;
mod processes;
mod projects;
mod serve;

use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::streams::{self, StreamService};
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, Subsystem, SubsystemEntry, uses};
use crate::workloads::containers::Containers;
use crate::workloads::nodes::moves;
use crate::workloads::schedule::{IDLE_ROUND, RoundCursor, Scheduler, cron};
use crate::workloads::vm::Guests;
use crate::workloads::volumes::directory;
use alloc::boxed::Box;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Duration;

uses!(Operations: Storage, Cluster, Containers, Guests, Database, Scheduler);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    // `help` lists commands in the order of the registry, so the tables of others that belong in between are here.
    commands: &[
        amend::COMMANDS,
        moves::COMMANDS,
        projects::COMMANDS,
        logs::COMMANDS,
        super::logs::COMMANDS,
        directory::commands::COMMANDS,
        cron::COMMANDS,
    ],
    ..SubsystemEntry::with_constructor(|cx| {
        streams::listen(cx, StreamService::Containers, |cx, stream| {
            Box::pin(stream.serve(cx, serve::serve))
        });
        super::logs::listen(cx);
        Box::<Operations>::default()
    })
};

/// How long the leader may take to remove ended containers with their volumes.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
pub struct Operations {
    execs: execs::ExecTable,
    cleanup: Option<Receiver<Result<(), Failure>>>,
    rounds: RoundCursor,
}

impl Operations {
    fn clean_up(&mut self, cx: &mut KernelContext) {
        self.cleanup.take_if(|it| it.is_ready());
        let scheduler = cx.get::<Scheduler>();
        let may_begin = self.cleanup.is_none()
            && scheduler.leases.may_plan(cx.now())
            && cx.get::<Database>().is_leader();
        let has_ended = |it| container::needs_cleanup(&scheduler.state, it);
        if may_begin && scheduler.inventory.containers().any(has_ended) {
            self.cleanup = Some(cx.start_task(CLEANUP_TIMEOUT, async |mut cx| {
                if container::clean_up(&mut cx).await.is_err() {
                    cx.sleep(IDLE_ROUND).await;
                }
                Ok(())
            }));
        }
    }
}

impl Subsystem for Operations {
    fn receive(&mut self, cx: &mut KernelContext) {
        if self.rounds.maybe_advance(cx) {
            self.clean_up(cx);
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }
}
