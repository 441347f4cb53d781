//! This node's side of a live migration, whatever the runtime.
//!
//! The scheduler begins a migration on both nodes, and each node reports whether it ends up with the workload. The
//! runtime moves the process. The container that does not have the process is a placeholder: first that of the
//! destination, and after a success that of the source.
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
    pub ticket: MigrationTicket,
    stage: Stage,
}

enum Stage {
    Moving(Box<dyn Migration>),
    /// The outcome is final, but placeholders may remain.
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

    /// Returns the runtime's side of the migration, until the outcome is final.
    pub(crate) fn moving(&mut self) -> Option<&mut dyn Migration> {
        match &mut self.stage {
            Stage::Moving(migration) => Some(&mut **migration),
            Stage::Over(_) => None,
        }
    }

    /// Advances the migration. Call after starting programs and before running their slices.
    pub(super) fn step(&mut self, table: &mut ContainerTable, cx: &mut KernelContext) {
        if let Some(migration) = self.moving()
            && let Some(outcome) = migration.step(table, cx)
        {
            for name in &self.ticket.names {
                match (table.workload_mut(name), &outcome) {
                    (Some(own), MigrationOutcome::Arrived { .. }) => own.role = Role::Own,
                    (Some(own), MigrationOutcome::Left(_)) => own.role = Role::Placeholder,
                    _ => {}
                }
            }
            self.stage = Stage::Over(outcome);
        }

        if !self.ticket.is_source && matches!(self.stage, Stage::Moving(_)) {
            return;
        }
        for name in &self.ticket.names {
            table.remove_placeholder(cx.now(), name);
        }
    }
}

impl ContainerTable {
    /// Stops the placeholder `name`, and removes it once it has ended.
    fn remove_placeholder(&mut self, now: Instant, name: &str) {
        let Some(container) = self.workload_mut(name).filter(|it| it.is_placeholder()) else {
            return;
        };

        // The program goes on running on the other node, so nothing more of this copy belongs in the log.
        container.stdout.log = None;
        // Ignore the error, because the placeholder may have ended already.
        let _ = container.stop(now);
        if container.is_at_rest() && container.unreported_exit.is_none() {
            self.remove_workload(name);
        }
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
        let active = self.migration.as_ref()?;
        let Stage::Over(outcome) = &active.stage else {
            return None;
        };
        let names = &active.ticket.names;
        let mut placeholders = self.table.all.iter().filter(|it| it.is_placeholder());
        if placeholders.any(|own| names.iter().any(|it| own.settings.name == **it)) {
            return None;
        }

        let outcome = outcome.clone();
        self.migration = None;
        Some(outcome)
    }
}
