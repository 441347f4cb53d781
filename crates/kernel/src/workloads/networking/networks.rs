//! The networks of containers, as Docker's clients see them.
//!
//! A network has the name that Docker's clients use, such as `shop_default`, and a key, such as `shop-default`, by
//! which services join it. The key also names the network's resource. A network exists if it is built in or has a
//! resource. A project's network also exists without a resource, as long as a service or a cron job of that project
//! joins it.
//!
//! Limits: `NETWORKS_MAX` resources.
//! Invariant: a key has a project's prefix, such as `shop-`, if and only if the network belongs to that project.

use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::network::peers::{BRIDGE_NETWORK, NO_NETWORK};
use crate::workloads::containers::network::resource::{ContainerNetworkResource, NETWORKS_MAX};
use crate::workloads::containers::service::{all_containers, all_services};
use crate::workloads::name::DockerName;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::digest::{Hex, sha256};
use rayos_base::failure::Failure;
use rayos_base::sorted::SortedMap;
use rayos_config::{Configuration, ResourceError};
use rayos_docker::containers::PROJECT_LABEL;
use rayos_docker::networks::subnets;
use rayos_service_spec::network::NetworkMembership;
use rayos_service_spec::project::ProjectName;
use rayos_socket::address::Prefix;

/// Docker's host network. A container that joins it gets an address of its own on the LAN.
pub(crate) const HOST_NETWORK: &str = "host";
const BUILT_IN: [&str; 3] = [BRIDGE_NETWORK, HOST_NETWORK, NO_NETWORK];

pub(crate) fn check(config: &Configuration) -> Result<(), ResourceError> {
    for (index, (key, network)) in config.all::<ContainerNetworkResource>().enumerate() {
        let why = if index >= NETWORKS_MAX {
            format!("too many networks (at most {NETWORKS_MAX}); run docker network prune")
        } else if BUILT_IN.contains(&key) || network.key().ok().as_deref() != Some(key) {
            "the section does not match name and project; use docker network create".into()
        } else {
            continue;
        };
        return Err(config.error::<ContainerNetworkResource>(key, why));
    }
    Ok(())
}

/// Removes the networks of a project that no container joins.
pub(crate) fn remove_unused(config: &mut Configuration, project: &ProjectName) {
    let mut keys = Vec::new();
    for (key, network) in config.all::<ContainerNetworkResource>() {
        if network.project.as_deref() == Some(project.as_str()) {
            keys.push(String::from(key));
        }
    }
    for settings in all_services(config).chain(all_containers(config)) {
        for joined in settings.joined_networks() {
            keys.retain(|key| *key != joined.network);
        }
    }
    for key in keys {
        config.remove::<ContainerNetworkResource>(&key);
    }
}

pub(crate) struct NetworkView {
    pub key: String,
    pub resource: ContainerNetworkResource,
}

impl NetworkView {
    /// Returns a network that has only a name, with no project and no stored resource.
    pub(crate) fn named(key: &str) -> Self {
        let resource = ContainerNetworkResource {
            name: DockerName::new(key),
            internal: key == NO_NETWORK,
            ..ContainerNetworkResource::default()
        };
        Self {
            key: key.into(),
            resource,
        }
    }

    /// Returns the network's ID, a hash of its key. Containers refer to a network only by its key. So a network that is
    /// deleted and created again still has its containers, and has the same ID as before.
    pub(crate) fn id(&self) -> String {
        Hex(&sha256(&[b"network ", self.key.as_bytes()])).to_string()
    }

    pub(crate) fn is_built_in(&self) -> bool {
        BUILT_IN.contains(&self.key.as_str())
    }

    pub(crate) fn is_named_after_project(&self) -> bool {
        let project = self
            .resource
            .project
            .as_deref()
            .and_then(ProjectName::parse);
        project.is_some_and(|it| it.is_prefix_of(self.resource.name.as_str()))
    }

    /// Whether a container of `project` may join this network.
    ///
    /// A user with limits could create a network with a name that other projects will use, such as `proxy`, and so gain
    /// access to their containers. Other projects may therefore join such a user's network only if its name begins with
    /// the name of the network's project, as in `shop_proxy`, and not with their own.
    pub(crate) fn admits(&self, project: Option<&ProjectName>) -> bool {
        let is_own = self.resource.project.as_deref() == project.map(ProjectName::as_str);
        let seems_own = project.is_some_and(|it| it.is_prefix_of(self.resource.name.as_str()));
        is_own || !self.resource.confined || (self.is_named_after_project() && !seems_own)
    }

    /// Checks that a container's fixed addresses are in the network's subnets. Otherwise a container could take the
    /// address of a real host, and receive the traffic that the other containers in the network send to that host.
    pub(crate) fn check_addresses(&self, addresses: &[IpAddr]) -> Result<(), Failure> {
        let subnets = subnets(&self.resource.details);
        for &address in addresses {
            // A link-local address is harmless, because containers reach no real host at such an address.
            let is_link_local = matches!(address, IpAddr::V4(it) if it.is_link_local());
            let mut prefixes = subnets
                .iter()
                .map(|&(base, length)| Prefix::new(base, length));
            if !is_link_local && !prefixes.any(|it| it.contains(address)) {
                return Err(Failure::malformed(format_args!(
                    "no subnet of network {} contains {address}; create it with --subnet",
                    self.resource.name
                )));
            }
        }
        Ok(())
    }

    /// Stores the network in `config`. Returns `false` instead if another network has the same key or name.
    pub(crate) fn maybe_add(&self, config: &mut Configuration) -> bool {
        let is_taken = list(config)
            .values()
            .any(|it| it.key == self.key || it.resource.name == self.resource.name);
        if !is_taken {
            config.put(&self.key, &self.resource);
        }
        !is_taken
    }

    /// Returns the network `key`, which the service `member` has joined. Unlike `list`, this parses no other services.
    pub(crate) fn of_member(config: &Configuration, member: &ContainerSettings, key: &str) -> Self {
        let stored = config.get::<ContainerNetworkResource>(key);
        match (stored, member.project()) {
            (Some(resource), _) => Self {
                key: key.into(),
                resource,
            },
            (None, Some(project)) if project.owns(key) => Self::of_project(project, key),
            (None, _) => Self::named(key),
        }
    }

    fn of_project(project: &ProjectName, key: &str) -> Self {
        let short = project.short_name(key);
        let mut view = Self::named(key);
        let resource = &mut view.resource;
        resource.name = DockerName::new(format!("{project}_{short}"));
        resource.project = Some(project.to_string());
        resource
            .labels
            .insert(PROJECT_LABEL.into(), project.to_string());
        resource
            .labels
            .insert("com.docker.compose.network".into(), short.into());
        view
    }
}

/// All networks, by their keys.
pub(crate) fn list(config: &Configuration) -> SortedMap<String, NetworkView> {
    let mut all = SortedMap::<String, NetworkView>::new();
    for settings in all_services(config).chain(all_containers(config)) {
        let Some(project) = settings.project() else {
            continue;
        };
        // Skip a service without an image. That is a cron job with `exec`, which runs its command in another service's
        // container. Such a job must not keep a network in existence after `docker compose down`.
        if settings.image.is_empty() {
            continue;
        }
        for key in settings.own_networks() {
            let view = all
                .entry(key.to_string())
                .or_insert_with(|| NetworkView::of_project(project, &key));
            // *Internal* means without access to the outside. A service is internal only if all its networks are, so
            // one internal service shows that this network is internal.
            view.resource.internal |= settings.spec.network.is_internal;
        }
    }

    for (key, resource) in config.all::<ContainerNetworkResource>() {
        all.insert(
            key.into(),
            NetworkView {
                key: key.into(),
                resource,
            },
        );
    }
    for key in BUILT_IN {
        all.insert(key.into(), NetworkView::named(key));
    }
    all
}

/// Marks a Docker container as internal, without outside access, if all its networks are internal. A container without
/// any network is put into the network `none`.
pub(crate) fn update_isolation(
    all: &SortedMap<String, NetworkView>,
    settings: &mut ContainerSettings,
) {
    let own = &mut settings.spec.network;
    own.memberships.retain(|it| it.network != NO_NETWORK);
    let mut networks = own.memberships.iter().filter_map(|it| all.get(&it.network));
    own.is_internal = networks.all(|it| it.resource.internal);
    if own.memberships.is_empty() {
        own.memberships.push(NetworkMembership::new(NO_NETWORK));
    }
}
