//! The order in which sandboxes shut down.

use crate::workloads::containers::ContainerTable;
use crate::workloads::containers::shared_paths::file_servers;
use alloc::vec::Vec;
use rayos_config::Configuration;
use rayos_planner::shared_path::SandboxMember;

impl ContainerTable {
    /// Makes the sandbox of each shared path's server wait for the sandboxes of its clients. No sandbox starts during a
    /// shutdown, so one call at its beginning is enough.
    pub(crate) fn order_shutdown(&self, config: &Configuration) {
        let mut members = Vec::new();
        let mut sandboxes = Vec::new();
        for container in &self.all {
            if let Some(member) = container.member()
                && let Ok(init) = member.init()
            {
                members.push(SandboxMember {
                    sandbox: init.sandbox.name().clone(),
                    service: container.settings.service().as_str(),
                    spec: &container.settings.spec,
                });
                sandboxes.push(init.sandbox.clone());
            }
        }

        let servers = file_servers(config);
        for (member, sandbox) in members.iter().zip(sandboxes) {
            for client in servers.client_sandboxes(member, &members) {
                sandbox.shut_down_after(client.clone());
            }
        }
    }
}
