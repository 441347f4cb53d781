//! All subsystems in execution order; each may use those before it.

use crate::subsystem::SubsystemEntry;
use crate::workloads::{compiler, containers, load, real_time, reclaim, schedule, vm};
use crate::{
    api, certificates, clients, cluster, mesh, net, observe, persist, security, storage, system,
    threats, update,
};

pub static REGISTRY: &[SubsystemEntry] = &[
    security::ENTRY,
    storage::ENTRY,
    net::ENTRY,
    load::ENTRY,
    compiler::ENTRY,
    clients::ENTRY,
    cluster::ENTRY,
    containers::ENTRY,
    vm::ENTRY,
    real_time::ENTRY,
    reclaim::ENTRY,
    cluster::kv::ENTRY,
    cluster::notary::ENTRY,
    cluster::overlays::ENTRY,
    cluster::objects::ENTRY,
    certificates::ENTRY,
    schedule::ENTRY,
    mesh::balancer::ENTRY,
    mesh::gateway::ENTRY,
    persist::settings::ENTRY,
    persist::log::ENTRY,
    update::ENTRY,
    observe::history::ENTRY,
    observe::profile::ENTRY,
    api::web::ENTRY,
    api::ssh::ENTRY,
    threats::ENTRY,
    api::agent::ENTRY,
    observe::exporter::ENTRY,
    observe::monitor::ENTRY,
    observe::optimize::ENTRY,
    observe::ENTRY,
    system::ENTRY,
    crate::foresight::ENTRY,
];

#[cfg(test)]
mod tests {
    use super::REGISTRY;
    use rayos_wal::LogArea;

    #[test]
    fn log_areas_do_not_overlap() {
        let mut owners = [""; LogArea::PARTS as usize];
        let logs = REGISTRY.iter().flat_map(|entry| entry.logs);
        for area in logs.chain([&LogArea::VOLUMES]) {
            for owner in &mut owners[area.first as usize..][..area.parts as usize] {
                assert_eq!(*owner, "", "and {} want the same part", area.name);
                *owner = area.name;
            }
        }
    }
}
