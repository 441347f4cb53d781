//! Which services need the server of a shared path.
//!
//! A *client* mounts a path that a *server*, another service, exports. A client writes until it has ended, so the
//! server must stop last. Unlike `depends_on`, this holds back no start, because a mount waits for its server by
//! itself. It is not part of a template either, so it changes no revision.

use super::state::ScheduleState;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_service_spec::ServiceSpec;
use rayos_service_spec::mounts::relative_to;

/// The service that exports each shared path. A path on a NAS has none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FileServers(pub SortedMap<String, String>);

/// A container that runs in one of a node's sandboxes.
pub struct SandboxMember<'a, M> {
    pub sandbox: M,
    pub service: &'a str,
    pub spec: &'a ServiceSpec,
}

impl FileServers {
    /// The servers of the paths that a container mounts.
    pub fn used_by(&self, spec: &ServiceSpec) -> impl Iterator<Item = &str> {
        let is_mounted = |path: &str| {
            let mut mounts = spec.mounts.shared.iter();
            mounts.any(|it| relative_to(&it.source, path).is_some())
        };
        let mounted = self.0.iter().filter(move |(path, _)| is_mounted(path));
        mounted.map(|(_, server)| server.as_str())
    }

    /// Whether a container mounts the path that `server` exports.
    pub fn is_client(&self, spec: &ServiceSpec, server: &str) -> bool {
        self.used_by(spec).any(|it| it == server)
    }

    /// The sandboxes that must shut down before that of `server` does. A sandbox never waits for itself.
    pub fn client_sandboxes<'a, M: PartialEq>(
        &self,
        server: &SandboxMember<'_, M>,
        members: &'a [SandboxMember<'_, M>],
    ) -> Vec<&'a M> {
        let others = members.iter().filter(|it| it.sandbox != server.sandbox);
        let clients = others.filter(|it| self.is_client(it.spec, server.service));
        clients.map(|it| &it.sandbox).collect()
    }
}

impl ScheduleState {
    /// The scheduled services that mount the path of `server`, and run, are about to, or have yet to stop.
    pub fn clients_of(&self, server: &str) -> SortedSet<&str> {
        let servers = &self.desired.file_servers;
        let mut clients = SortedSet::new();
        for (name, service) in &self.desired.services {
            if servers.is_client(&service.template.spec, server) && self.wanted_running(name) > 0 {
                clients.insert(name.as_str());
            }
        }

        // A replica may be stopping, or may have another version than its service.
        for replica in &self.plan.replicas {
            let may_run = replica.nodes().any(|it| !self.gone.contains(&it));
            if let Some(template) = self.plan.template(replica)
                && may_run
                && servers.is_client(&template.spec, server)
            {
                clients.insert(replica.service.as_str());
            }
        }
        clients
    }
}
