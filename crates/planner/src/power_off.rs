//! The order in which a cluster powers off.
//!
//! One write asks each node to power off, and names the node's current boot, so a node that boots again ignores the
//! request. The plan does not change: the nodes stop their containers by themselves, and start them again from the same
//! plan after the next boot. A node that is late then is awaited as after a power cut; see `outage`.

use super::state::{NodeNumber, Replica, ScheduleState};
use alloc::vec::Vec;
use rayos_base::sorted::SortedSet;

impl ScheduleState {
    pub fn is_powering_off(&self, node: NodeNumber, boot: u64) -> bool {
        self.desired.power_offs.get(&node) == Some(&boot)
    }

    /// The containers that the nodes have yet to stop. Virtual machines shut down afterwards, with their nodes.
    pub fn containers_to_stop(&self) -> impl Iterator<Item = &Replica> {
        self.plan.replicas.iter().filter(|replica| {
            let node = replica.node;
            let is_running = self.reports.get(&node).is_some_and(|report| {
                self.is_powering_off(node, report.boot) && report.replicas.contains_key(&replica.id)
            });
            is_running && !replica.needs.is_machine() && !self.gone.contains(&node)
        })
    }

    /// The services that must keep running, because a container that has yet to stop depends on them or mounts their
    /// shared path. A dependency counts even if it leads through a service that does not run, such as a finished job.
    pub fn services_in_use(&self) -> SortedSet<&str> {
        let running = self.containers_to_stop().map(|it| it.service.as_str());
        let mut pending = Vec::from_iter(SortedSet::from_iter(running));
        let mut used = SortedSet::new();
        while let Some(service) = pending.pop() {
            let rollout = self.plan.rollouts.get(service).into_iter();
            let declared = rollout.flat_map(|it| &it.target.dependencies);
            let label = self.desired.resume_after.get(service).into_iter();
            for dependency in declared.chain(label.flat_map(|it| &it.dependencies)) {
                if used.insert(dependency.service.as_str()) {
                    pending.push(&dependency.service);
                }
            }
        }

        for replica in self.containers_to_stop() {
            if let Some(template) = self.plan.template(replica) {
                used.extend(self.desired.file_servers.used_by(&template.spec));
            }
        }
        used
    }

    /// Whether the nodes may go. Until then, a workload may need a majority of them to flush its volumes.
    pub fn are_all_ready_for_power_off(&self) -> bool {
        self.desired.power_offs.iter().all(|(node, boot)| {
            let report = self.reports.get(node);
            let is_ready = report.is_some_and(|it| it.boot == *boot && it.is_ready_for_power_off);
            is_ready || self.gone.contains(node)
        })
    }
}
