//! Shared paths: bind mounts that are the same directory in every project.
//!
//! An ext4 volume can be mounted by only one sandbox, and projects do not share sandboxes. So each container mounts a
//! shared path through the network: from a NAS, or from a service that exports a volume with Linux's NFS server. That
//! service has a project of its own, so its files are copied, backed up and restored like those of any project.

use super::Lookup;
use super::service::ServiceResource;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_config::{Configuration, Kind, Resource, ResourceError};
use rayos_init_protocol::{NetworkFileSystem, NetworkMount};
use rayos_planner::shared_path::FileServers;
use rayos_service_spec::TextForm;
use rayos_service_spec::mounts::{SharedMount, is_absolute_path, relative_to};
use rayos_service_spec::name::Name;
use rayos_service_spec::project::ProjectName;
use serde::{Deserialize, Serialize};

const SHARED_PATHS_MAX: usize = 64;

/// Its name is the path.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SharedPath {
    /// `HOST:/EXPORT` or `//HOST/SHARE`. Without it, the cluster has the files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// As for mount(8). They may hold a password.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub options: String,
    /// The projects in which limited users may mount the path.
    #[serde(skip_serializing_if = "SortedSet::is_empty")]
    pub projects: SortedSet<String>,
}

impl Resource for SharedPath {
    const KIND: Kind = Kind::named("shared-path");
}

impl SharedPath {
    /// Returns the shared path in which `source` lies, and its declaration.
    pub(crate) fn containing<'a>(
        config: &'a Configuration,
        source: &str,
    ) -> Option<(&'a str, Self)> {
        config
            .all::<Self>()
            .find(|(path, _)| relative_to(source, path).is_some())
    }

    pub(crate) fn nas_mount(&self, path: &str) -> Option<NetworkMount> {
        let device = self.from.clone()?;
        let is_cifs = device.starts_with("//");
        Some(NetworkMount {
            device,
            path: path.into(),
            file_system: if is_cifs {
                NetworkFileSystem::Cifs
            } else {
                NetworkFileSystem::Nfs
            },
            options: self.options.clone(),
        })
    }
}

/// The shares of a NAS that a container got for its shared paths when it started. Linux cannot move a mount to another
/// server, so the container must restart if the configuration names other shares.
#[derive(Default)]
pub(super) struct MountedShares {
    /// For each `SharedMount`, its share if that is on a NAS.
    shares: Vec<Option<NetworkMount>>,
    /// The last generation of the configuration that is known to name these shares.
    generation: u64,
}

impl MountedShares {
    pub(super) fn current(cx: &KernelContext, mounts: &[SharedMount]) -> Self {
        let shares = mounts.iter().map(|mount| {
            let (path, shared) = SharedPath::containing(cx.config.current(), &mount.source)?;
            shared.nas_mount(path)
        });
        Self {
            shares: shares.collect(),
            generation: cx.config.generation,
        }
    }

    pub(super) fn is_outdated(&mut self, cx: &KernelContext, mounts: &[SharedMount]) -> bool {
        if self.generation == cx.config.generation {
            return false;
        }

        let current = Self::current(cx, mounts);
        let mut pairs = current.shares.iter().zip(&self.shares);
        if pairs.any(|(new, old)| new.is_some() && new != old) {
            return true;
        }
        self.generation = current.generation;
        false
    }
}

/// Returns the project and the service that export a path, such as `shared_mnt_media` and `shared_mnt_media-nfs`.
pub(crate) fn server_of(path: &str) -> Option<(ProjectName, Name)> {
    let text = path.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    let project = ProjectName::parse(&format!("shared{text}"))?;
    let service = project.qualify("nfs")?;
    Some((project, service))
}

pub(crate) fn file_servers(config: &Configuration) -> FileServers {
    let mut servers = SortedMap::new();
    for (path, shared) in config.all::<SharedPath>() {
        if shared.from.is_none()
            && let Some((_, service)) = server_of(path)
        {
            servers.insert(String::from(path), String::from(service.as_str()));
        }
    }
    FileServers(servers)
}

/// Returns the service from which a container gets this mount, unless it is a NAS's share.
pub(super) fn server_for(config: &Configuration, mount: &SharedMount) -> Option<Name> {
    let (path, _) =
        SharedPath::containing(config, &mount.source).filter(|(_, it)| it.from.is_none())?;
    Some(server_of(path)?.1)
}

pub(super) fn is_server(config: &Configuration, service: &str) -> bool {
    let mut servers = config
        .all::<SharedPath>()
        .filter_map(|(path, _)| server_of(path));
    servers.any(|(_, it)| it.as_str() == service)
}

/// Returns what the container's Linux must mount.
pub(super) fn resolve(cx: &KernelContext, mount: &SharedMount) -> Result<NetworkMount, String> {
    let config = cx.config.current();
    let source = &mount.source;
    let unknown = || format!("{source} is not shared; run: project shared add {source}");
    let (path, shared) = SharedPath::containing(config, source).ok_or_else(unknown)?;

    let whole = if let Some(of_nas) = shared.nas_mount(path) {
        of_nas
    } else {
        let server = server_for(config, mount).filter(|it| config.contains::<ServiceResource>(it));
        let server = server
            .ok_or_else(|| format!("nothing serves {path}; run: project shared add {path}"))?;
        let address = cx
            .get::<Network>()
            .directory
            .entries()
            .service_address(&server);
        NetworkMount {
            device: format!("{address}:/"),
            path: path.into(),
            file_system: NetworkFileSystem::Nfs4,
            // The default of 60 s would delay the clients for that long after the server has moved.
            options: "vers=4.2,timeo=100".into(),
        }
    };
    let subpath = relative_to(source, path).unwrap_or_default();
    Ok(whole.mounted_at(&mount.path, subpath, mount.is_read_only))
}

pub(crate) fn check(config: &Configuration) -> Result<(), ResourceError> {
    let mut earlier = Vec::<&str>::new();
    for (path, shared) in config.all::<SharedPath>() {
        let is_nested = |other: &str| {
            relative_to(path, other)
                .or_else(|| relative_to(other, path))
                .is_some()
        };
        let why = if !is_absolute_path(path) || path.contains(':') {
            "expected an absolute path, such as /mnt/media".into()
        } else if shared.nas_mount(path).is_some_and(|it| !it.is_valid()) {
            "expected a share such as nas:/media or //nas/media".into()
        } else if earlier.len() == SHARED_PATHS_MAX {
            format!("too many shared paths (at most {SHARED_PATHS_MAX})")
        } else if let Some(other) = earlier
            .iter()
            .find(|it| is_nested(it) || server_of(it) == server_of(path))
        {
            format!("it collides with the shared path {other}")
        } else {
            earlier.push(path);
            continue;
        };
        return Err(config.error::<SharedPath>(path, why));
    }
    Ok(())
}
