//! The subsystems, in the order of their work; each may use those before it.

use crate::subsystem::Entry;
use crate::workloads::{compiler, containers, guests, load, real_time, reclaim, schedule};
use crate::{
    api, certificates, cluster, mesh, net, observe, outbound, resilience, security, storage,
};

pub static ROSTER: &[Entry] = &[
    security::ENTRY,
    storage::ENTRY,
    net::ENTRY,
    load::ENTRY,
    compiler::ENTRY,
    containers::ENTRY,
    outbound::ENTRY,
    cluster::ENTRY,
    guests::ENTRY,
    real_time::ENTRY,
    reclaim::ENTRY,
    cluster::database::ENTRY,
    cluster::notary::ENTRY,
    cluster::overlays::ENTRY,
    cluster::diststore::ENTRY,
    certificates::ENTRY,
    schedule::ENTRY,
    mesh::balancer::ENTRY,
    mesh::gateway::ENTRY,
    resilience::settings::ENTRY,
    resilience::chronicle::ENTRY,
    resilience::update::ENTRY,
    observe::history::ENTRY,
    observe::profile::ENTRY,
    api::web::ENTRY,
    api::ssh::ENTRY,
    observe::threat::ENTRY,
    api::agent::ENTRY,
    observe::exporter::ENTRY,
    observe::monitor::ENTRY,
    observe::optimize::ENTRY,
    observe::ENTRY,
    crate::foresight::ENTRY,
];

#[cfg(test)]
mod tests {
    use super::ROSTER;
    use crate::subsystem::LogArea;

    #[test]
    fn every_log_has_its_parts_to_itself() {
        let mut owners = [""; LogArea::PARTS as usize];
        let logs = ROSTER.iter().flat_map(|entry| entry.logs);
        for area in logs.chain([&LogArea::VOLUMES]) {
            for owner in &mut owners[area.first as usize..][..area.parts as usize] {
                assert_eq!(*owner, "", "and {} want the same part", area.name);
                *owner = area.name;
            }
        }
    }
}
