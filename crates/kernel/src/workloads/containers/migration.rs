//! This node's side of a live migration, whatever the runtime.
//!
//! The scheduler begins a migration on both nodes, the *source* and the *destination*, and each node reports whether it
//! ends up with the workload. The runtime moves the process. The container that does not have the process is a
//! placeholder: first that of the destination, and after a success that of the source.
//!
//! Limits: a node takes part in one migration at a time.
//!
//! Invariant: the outcome is reported only once all placeholders are gone.

use super::container::Role;
use super::runtime::Migration;
use super::{ContainerTable, Containers, linux, vm, wasm};
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::time::Instant;
use rayos_planner::state::MigrationOutcome;
use rayos_service_spec::runtime::RuntimeKind;

/// What the scheduler tells one of the two nodes about a migration.
#[derive(Clone)]
pub(crate) struct MigrationTicket {
    pub number: u32,
    /// The workloads, in the same order on both nodes. There are several only if they share a sandbox.
    pub names: Vec<String>,
    pub is_source: bool,
    pub other_node: u8,
    /// The address of the destination, if it has one.
    pub destination: Option<IpAddr>,
}

pub(crate) struct ActiveMigration {
    ticket: MigrationTicket,
    stage: Stage,
}

enum Stage {
    Moving(Box<dyn Migration>),
    RemovingPlaceholders(MigrationOutcome),
    Over(MigrationOutcome),
}

impl ActiveMigration {
    pub(crate) fn new(
        now: Instant,
        runtime: RuntimeKind,
        ticket: MigrationTicket,
    ) -> Result<Self, &'static str> {
        let migration = match runtime {
            RuntimeKind::Wasm => wasm::migration::begin(now, ticket.clone())?,
            RuntimeKind::Linux => linux::migration::begin(ticket.clone()),
            RuntimeKind::Vm => vm::begin_migration(ticket.clone())?,
        };
        let stage = Stage::Moving(migration);
        Ok(Self { ticket, stage })
    }

    pub(crate) const fn ticket(&self) -> &MigrationTicket {
        &self.ticket
    }

    pub(crate) fn cancel(&mut self, why: String) {
        if let Stage::Moving(migration) = &mut self.stage {
            migration.cancel(why);
        }
    }

    pub(crate) fn on_peer_ready(&mut self) {
        if let Stage::Moving(migration) = &mut self.stage {
            migration.on_peer_ready();
        }
    }

    pub(crate) fn on_lease_lost(&mut self) {
        if let Stage::Moving(migration) = &mut self.stage {
            migration.on_lease_lost();
        }
    }

    /// Advances the migration. Call after starting programs and before running their slices.
    pub(super) fn step(&mut self, table: &mut ContainerTable, cx: &mut KernelContext) {
        if let Stage::Moving(migration) = &mut self.stage
            && let Some(outcome) = migration.step(table, cx)
        {
            for name in &self.ticket.names {
                match (table.workload_mut(name), &outcome) {
                    (Some(own), MigrationOutcome::Arrived { .. }) => own.role = Role::Own,
                    (Some(own), MigrationOutcome::Left(_)) => own.role = Role::Placeholder,
                    _ => {}
                }
            }
            self.stage = Stage::RemovingPlaceholders(outcome);
        }

        if !self.ticket.is_source && matches!(self.stage, Stage::Moving(_)) {
            return;
        }
        let mut are_removed = true;
        for name in &self.ticket.names {
            are_removed &= table.maybe_remove_placeholder(cx.now(), name);
        }
        if are_removed && let Stage::RemovingPlaceholders(outcome) = &self.stage {
            self.stage = Stage::Over(outcome.clone());
        }
    }
}

impl ContainerTable {
    /// Stops the placeholder `name`, and removes it once it has ended. Returns whether there is none now.
    fn maybe_remove_placeholder(&mut self, now: Instant, name: &str) -> bool {
        let Some(container) = self.workload_mut(name).filter(|it| it.is_placeholder()) else {
            return true;
        };

        // The program goes on running on the other node, so nothing more of this copy belongs in the log.
        container.stdout.log = None;
        // Ignore the error, because the placeholder may have ended already.
        let _ = container.stop(now);
        let is_at_rest = container.is_at_rest() && container.unreported_exit.is_none();
        if is_at_rest {
            self.remove_workload(name);
        }
        is_at_rest
    }
}

impl Containers {
    /// Whether a sandbox is being copied to this node.
    pub(crate) fn is_receiving_sandbox(&self) -> bool {
        let stage = self.migration.as_ref().map(|it| &it.stage);
        matches!(stage, Some(Stage::Moving(it)) if it.is_filling_memory())
    }

    /// Whether this node has accepted the process of the placeholder `name`.
    pub(crate) fn is_about_to_arrive(&self, name: &str) -> bool {
        self.migration.as_ref().is_some_and(|active| {
            let has_accepted = matches!(&active.stage, Stage::Moving(it) if it.has_accepted());
            has_accepted && active.ticket.names.iter().any(|it| it == name)
        })
    }

    pub(crate) fn take_migration_outcome(&mut self) -> Option<MigrationOutcome> {
        let Stage::Over(outcome) = &self.migration.as_ref()?.stage else {
            return None;
        };
        let outcome = outcome.clone();
        self.migration = None;
        Some(outcome)
    }
}
