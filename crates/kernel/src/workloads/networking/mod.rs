//! How services are reached: ports, networks and the cluster's address.
//!
//! The scheduler calls the checks before it accepts a service, and hands over its state in each round.

pub(crate) mod address;
pub(crate) mod compose_ports;
pub(crate) mod lan;
pub(crate) mod networks;
pub(crate) mod ports;

use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::streams::local_node;
use crate::net::Network;
use crate::net::directory::KnownProjects;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use rayos_base::sorted::SortedSet;
use rayos_planner::state::{NodeNumber, ScheduleState};

uses!(Networking: Network, Cluster, Database);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[lan::COMMANDS, address::COMMANDS],
    controllers: &[address::CONTROLLER],
    ..SubsystemEntry::with_constructor(|_| Box::<Networking>::default())
};

#[derive(Default)]
pub struct Networking {
    pub(super) container_names: ports::NamesByService,
    pub(super) projects: KnownProjects,
    pub(super) address: address::AddressAgent,
    /// The nodes that may have failed. This node avoids sending requests to their replicas.
    suspected: SortedSet<NodeNumber>,
}

impl Networking {
    /// Rewrites the routes and the service directory, if `state` or the suspected nodes have changed.
    pub(super) fn follow(
        &mut self,
        state: &ScheduleState,
        has_changed: bool,
        cx: &mut KernelContext,
    ) {
        let transport = cx.get::<Cluster>().transport();
        let suspected = transport
            .map(|it| it.suspected_nodes(cx.now()))
            .unwrap_or_default();
        if has_changed || suspected != self.suspected {
            self.suspected = suspected;
            ports::update_network(
                state,
                local_node(cx),
                &self.container_names,
                &self.projects,
                &self.suspected,
                cx.get_mut(),
            );
        }
    }
}

impl Subsystem for Networking {
    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn stop_workloads(&mut self, cx: &KernelContext) {
        self.address.begin_shutdown(cx);
    }

    fn are_workloads_stopped(&self) -> bool {
        !self.address.delays_shutdown
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        self.address.visit_warnings(visit);
    }
}
