//! Which services need the server of a shared path.
//!
//! A *client* mounts a path that a *server*, another service, exports. A client writes until it has ended, so the
//! server must stop last. Unlike `depends_on`, this holds back no start, because a mount waits for its server by
//! itself. It is not part of a template either, so it changes no revision.

use alloc::string::String;
use rayos_base::sorted::SortedMap;
use rayos_service::ServiceSpec;
use rayos_service::mounts::relative_to;

/// The service that exports each shared path. A path on a NAS has none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FileServers(pub SortedMap<String, String>);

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
}
