//! Keeps the services of a user with limits inside that user's projects.
//!
//! A limited user may use only certain projects, but a service can reach beyond its project in many ways: by its
//! volumes, networks, secrets, image or names. So every change of the configuration by such a user passes through
//! `check`, which looks at the final settings of each changed service. `ConfigChange::commit` does this, so commands
//! and API endpoints need not call `check` themselves.
//!
//! A project is *confined* once such a user has chosen a host name, an address or a port in it. The project then gets
//! an `AddressBlock`: a range of virtual IP addresses to which only this project's host names resolve.

use super::{Lookup, Scheduler};
use crate::net::directory::KnownProjects;
use crate::security::users::{Scope, User, outside_limits, socket_holder};
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::images::catalog::{ImageCatalog, namespace_of};
use crate::workloads::containers::images::image_name::NameParts;
use crate::workloads::containers::network::peers::{
    BRIDGE_NETWORK, ConfinedProject, NO_NETWORK, qualify_alias,
};
use crate::workloads::containers::secrets::Secret;
use crate::workloads::containers::service::{
    ServiceDefinition, ServiceResource, all_containers, all_services,
};
use crate::workloads::containers::shared_paths::SharedPath;
use crate::workloads::containers::volumes::catalog::VolumeResource;
use crate::workloads::containers::{ContainerSettings, ImageResource};
use crate::workloads::networking::Networking;
use crate::workloads::networking::networks::HOST_NETWORK;
use crate::workloads::networking::ports::{self, container_names};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::LazyCell;
use core::fmt::Display;
use core::net::IpAddr;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_config::{Configuration, Resource, ResourceKey};
use rayos_init_protocol::NetworkFileSystem;
use rayos_planner::peers::PeerScope;
use rayos_planner::state::Binding;
use rayos_planner::virtual_address::AddressBlock;
use rayos_service_spec::ServiceSpec;
use rayos_service_spec::network::PublishedPort;
use rayos_service_spec::project::ProjectName;

pub(super) fn project_of(config: &Configuration, service: &str) -> Option<String> {
    let definition = ServiceDefinition::get(config, Binding::Cluster, service).ok()??;
    project_name(&definition.settings)
}

pub(super) fn is_elastic_service(config: &Configuration, key: &ResourceKey) -> bool {
    key.kind == ServiceResource::KIND.name
        && definition_at(config, key).is_ok_and(|definition| {
            definition.is_some_and(|it| it.needs.features().has_elastic_memory)
        })
}

/// If a user with limits creates a service without a project, puts it into that user's only project. Fails unless the
/// user may use the service's project.
pub(super) fn adopt(
    cx: &KernelContext,
    author: Subject,
    settings: &mut ContainerSettings,
) -> Result<(), Failure> {
    let scope = Scope::of(cx, author);
    if scope.user_with_projects().is_none() {
        return Ok(());
    }
    if settings.spec.project.is_none() {
        settings.spec.project = scope.only_project().and_then(ProjectName::parse);
    }
    scope.check_project(project_name(settings).as_deref())?;
    Ok(())
}

pub(super) fn check(
    cx: &KernelContext,
    author: Subject,
    draft: &Configuration,
) -> Result<(), Failure> {
    let scope = Scope::of(cx, author);
    let Some(user) = scope.user_with_projects() else {
        return Err("your user has changed since the command began".into());
    };
    let namespace = namespace_of(&scope, author);
    let owns_image =
        |name: &str| NameParts::parse(name).is_some_and(|it| it.namespace == namespace.as_deref());
    let visible = LazyCell::new(|| ImageCatalog::new(cx, &scope, author).entries);
    let may_run =
        |settings: &ContainerSettings| visible.iter().any(|it| it.image.digest == settings.digest);

    for change in cx.config.current().changes_to(draft) {
        let key = &change.key;
        if key.kind == ServiceResource::KIND.name {
            check_service(cx, user, draft, key, &may_run)?;
            check_container_name(cx, user, draft, key)?;
            check_fixed_addresses(cx, user, draft, key)?;
        } else if key.kind == ImageResource::KIND.name && !owns_image(&key.name) {
            return Err(outside_limits("image", &key.name));
        } else if key.kind == Secret::KIND.name && !user.owns(&key.name) {
            return Err(outside_limits("secret", &key.name));
        }
    }
    Ok(())
}

/// Marks the projects in which a user with limits has chosen how they are reached.
///
/// That is a change of host names, addresses, networks or ports in `draft`. Changing only an image marks no project.
pub(super) fn mark_projects(
    current: &Configuration,
    draft: &mut Configuration,
) -> Result<(), Failure> {
    let names = LazyCell::new(|| host_names(current));
    for change in current.changes_to(draft) {
        let key = &change.key;
        if key.kind != ServiceResource::KIND.name {
            continue;
        }
        let Some(scope) = peer_scope_at(draft, key)? else {
            continue;
        };
        let has_new_names = peer_scope_at(current, key)?.as_ref() != Some(&scope)
            || container_name(current, key) != container_name(draft, key);
        let old_ports = published_ports(current, key)?;
        let new_ports = published_ports(draft, key)?;
        let has_new_port = new_ports.iter().any(|it| !old_ports.contains(it));
        if (has_new_names || has_new_port)
            && let Some(project) = &scope.project
            && !draft.contains::<ConfinedProject>(project)
        {
            let inherited = names.get(project).cloned().unwrap_or_default();
            let block = AddressBlock::new(project, inherited);
            draft.put(project, &ConfinedProject(block));
        }
    }
    Ok(())
}

/// Gives each confined project its own address block, and each host name in the project its own address.
pub(super) fn assign_addresses(
    current: &Configuration,
    draft: &mut Configuration,
) -> Result<(), Failure> {
    let kinds = [ServiceResource::KIND.name, ConfinedProject::KIND.name];
    let is_relevant = |key: &ResourceKey| kinds.iter().any(|it| key.kind == *it);
    let has_blocks = draft.rows(ConfinedProject::KIND).next().is_some();
    if !has_blocks {
        return Ok(());
    }
    let changes = current.changes_to(draft);
    if !changes.iter().any(|it| is_relevant(&it.key)) {
        return Ok(());
    }

    // Each block has a number, which must be unique. Handle the existing blocks first, so that they keep their numbers.
    // A new block may arrive with a number that is taken, for example from the backup of another cluster, and then gets
    // another number.
    let all = draft.all::<ConfinedProject>();
    let (kept, added): (Vec<_>, Vec<_>) = all
        .map(|(project, it)| (String::from(project), it.0))
        .partition(|(project, _)| current.contains::<ConfinedProject>(project));

    let old_names = host_names(current);
    let new_names = host_names(draft);
    let no_names = SortedSet::new();
    let mut numbers = SortedSet::new();
    for (project, stored) in kept.into_iter().chain(added) {
        let mut block = stored.clone();
        block.take_number(&mut numbers)?;

        let old = old_names.get(&project).unwrap_or(&no_names);
        let new = new_names.get(&project).unwrap_or(&no_names);
        if old != new {
            block.assign(old, new)?;
        }

        if block != stored {
            draft.put(&project, &ConfinedProject(block));
        }
    }
    Ok(())
}

/// Returns the host names of each project, in lower case: those of its services and containers, and their aliases.
fn host_names(config: &Configuration) -> SortedMap<String, SortedSet<String>> {
    let containers = container_names(config);
    let scheduled = all_services(config).map(|it| (containers.get(it.name.as_str()), it));
    let bound = all_containers(config).into_iter().map(|it| (None, it));

    let mut by_project = SortedMap::<String, Vec<String>>::new();
    for (container, settings) in scheduled.chain(bound) {
        let Some(scope) = settings.peer_scope() else {
            continue;
        };
        let Some(project) = scope.project else {
            continue;
        };

        let names = by_project.entry(project).or_default();
        names.push(settings.name.as_str().to_ascii_lowercase());
        if let Some(container) = container {
            names.push(container.name.to_ascii_lowercase());
            names.push(qualify_alias(&container.short_id));
        }
        let in_networks = scope.networks.iter().flat_map(|it| &it.aliases);
        for alias in scope.aliases.iter().chain(in_networks) {
            names.push(qualify_alias(alias));
        }
    }

    by_project
        .into_iter()
        .map(|(project, names)| (project, SortedSet::from_iter(names)))
        .collect()
}

fn peer_scope_at(config: &Configuration, key: &ResourceKey) -> Result<Option<PeerScope>, Failure> {
    Ok(definition_at(config, key)?.and_then(|it| it.settings.peer_scope()))
}

/// Returns a service's published ports, including those on 127.0.0.1.
fn published_ports(
    config: &Configuration,
    key: &ResourceKey,
) -> Result<Vec<PublishedPort>, Failure> {
    let network = definition_at(config, key)?.map(|it| it.settings.spec.network);
    Ok(network.map_or_default(|it| [it.ports, it.loopback_ports].concat()))
}

fn container_name(config: &Configuration, key: &ResourceKey) -> Option<String> {
    let resource = ServiceResource::get(config, Binding::Cluster, &key.name)?;
    Some(resource.kind.into_record()?.name.to_string())
}

/// Refuses a new container name that belongs to somebody else's project. Container names are unique in the cluster, so
/// a user who took the name `blog-web-1` would keep the project `blog` from starting.
fn check_container_name(
    cx: &KernelContext,
    user: &User,
    draft: &Configuration,
    key: &ResourceKey,
) -> Result<(), Failure> {
    let old = container_name(cx.config.current(), key);
    let Some(name) = container_name(draft, key).filter(|it| old.as_ref() != Some(it)) else {
        return Ok(());
    };

    let mut projects = KnownProjects::default();
    projects
        .all
        .clone_from(&cx.get::<Networking>().projects.all);
    // Add the projects that are assigned to users. Such a project may have no services, volumes or networks yet, and
    // would then be missing from the list.
    let of_users = draft.all::<User>().flat_map(|(_, it)| it.projects);
    projects.all.extend(of_users);

    match projects.owner_of(&name) {
        Some(owner) if !user.has_project(&owner) => Err(outside_limits("container name", &name)),
        _ => Ok(()),
    }
}

/// Refuses a fixed address that a container of somebody else's project has.
///
/// A stopped container does not occupy its addresses, so the user could otherwise keep it from starting. The user's
/// own container counts even if it is stopped, because this check would hold it against another limited user.
fn check_fixed_addresses(
    cx: &KernelContext,
    user: &User,
    draft: &Configuration,
    key: &ResourceKey,
) -> Result<(), Failure> {
    let Some((new, is_dormant)) = with_fixed_address(draft, key)? else {
        return Ok(());
    };
    // A container may keep the address that it has, unless it begins to occupy that address.
    let old = with_fixed_address(cx.config.current(), key)?;
    let old = old.filter(|(_, was_dormant)| is_dormant || !was_dormant);

    let is_own = |it: &ContainerSettings| project_name(it).is_some_and(|it| user.has_project(&it));
    let all = all_services(draft).chain(all_containers(draft));
    for other in all.filter(|it| !is_own(it)) {
        let held = old.as_ref().and_then(|(it, _)| common_address(it, &other));
        if let Some(address) = common_address(&new, &other)
            && held != Some(address)
        {
            return Err(outside_limits("address", &address.to_string()));
        }
    }
    Ok(())
}

/// Returns the settings of a service with a fixed address, and `is_dormant`.
fn with_fixed_address(
    config: &Configuration,
    key: &ResourceKey,
) -> Result<Option<(ContainerSettings, bool)>, Failure> {
    let resource = ServiceResource::get(config, Binding::Cluster, &key.name);
    let resource = resource.filter(|service| {
        let network = &service.spec.network;
        let mut joined = network.memberships.iter();
        network.lan_ip.is_some() || joined.any(|it| !it.addresses.is_empty())
    });
    let Some(resource) = resource else {
        return Ok(None);
    };
    Ok(definition_at(config, key)?.map(|it| (it.settings, resource.is_dormant())))
}

/// Returns a fixed address that both containers have, on the LAN or in one network.
fn common_address(first: &ContainerSettings, second: &ContainerSettings) -> Option<IpAddr> {
    let on_lan = first.spec.network.lan_ip;
    if on_lan.is_some() && on_lan == second.spec.network.lan_ip {
        return on_lan;
    }
    first.peer_scope()?.common_address(&second.peer_scope()?)
}

fn check_service(
    cx: &KernelContext,
    user: &User,
    draft: &Configuration,
    key: &ResourceKey,
    may_run: &dyn Fn(&ContainerSettings) -> bool,
) -> Result<(), Failure> {
    let old = definition_at(cx.config.current(), key)?;
    let new = definition_at(draft, key)?;
    for definition in old.iter().chain(&new) {
        let is_own = project_name(&definition.settings).is_some_and(|it| user.has_project(&it));
        // Refuse virtual machines, because nothing below checks their disks and networks.
        if !is_own || definition.needs.is_machine() {
            return Err(outside_limits("service", &key.name));
        }
    }

    let Some(new) = new else { return Ok(()) };

    // The service may keep the options that somebody with more rights has given it.
    let granted = old
        .as_ref()
        .map(|it| excess_options(user, draft, it))
        .unwrap_or_default();
    let mut excess = excess_options(user, draft, &new).into_iter();
    if let Some((option, value)) = excess.find(|it| !granted.contains(it)) {
        return Err(outside_limits(option, &value));
    }

    let keeps_image = old.is_some_and(|it| it.settings.digest == new.settings.digest)
        || has_had_image(cx, &new.settings);
    if !keeps_image && !new.is_exec_job() && !may_run(&new.settings) {
        return Err(outside_limits("image", &new.settings.image));
    }
    Ok(())
}

/// Whether the current or an earlier version of the service has this image and is in this project. The user may then
/// use the image even if its tag now points to another image, because a rollback needs the old image.
fn has_had_image(cx: &KernelContext, settings: &ContainerSettings) -> bool {
    let rollouts = &cx.get::<Scheduler>().state.plan.rollouts;
    let Some(rollout) = rollouts.get(settings.name.as_str()) else {
        return false;
    };
    rollout.templates().any(|version| {
        let project = version.peer_scope.as_ref().map(|it| &it.project);
        version.digest == settings.digest && project == Some(&project_name(settings))
    })
}

/// Returns each option that reaches beyond the user's limits, with its value.
fn excess_options(
    user: &User,
    config: &Configuration,
    definition: &ServiceDefinition,
) -> Vec<(&'static str, String)> {
    let ServiceDefinition {
        settings, needs, ..
    } = definition;
    let ServiceSpec {
        mounts,
        network,
        security,
        lifecycle,
        placement,
        ..
    } = &settings.spec;
    let owns = |name: &str| user.owns(name);
    let mut excess = Vec::new();
    let mut require = |is_allowed: bool, option: &'static str, value: &dyn Display| {
        if !is_allowed {
            excess.push((option, value.to_string()));
        }
    };

    require(owns(&settings.name), "--name", &settings.name);
    require(owns(&needs.group), "--group", &needs.group);
    require(needs.priority == 0, "--priority", &needs.priority);
    // A container without a limit borrows memory, for which no share is charged.
    let is_elastic = needs.features().has_elastic_memory;
    if is_elastic && !definition.is_exec_job() && settings.memory_bytes().is_none() {
        require(!user.has_quota(), "--memory", &"without a limit");
    }
    if let Some(mode) = &network.lan {
        require(user.may_use_lan, "--lan", mode);
    }
    // A chosen address could be that of a node or of the router.
    if let Some(mac) = network
        .mac_address
        .filter(|it| !it.belongs_to(settings.project()))
    {
        require(false, "--mac-address", &mac);
    }
    require(!network.is_scraper, "--scrape", &"all");
    require(
        security.tenant == Tenant::KERNEL,
        "--tenant",
        &security.tenant.index(),
    );

    for (option, name) in [
        ("--pod", &placement.pod),
        ("--network", &network.virtual_network),
    ] {
        if let Some(name) = name {
            require(owns(name), option, name);
        }
    }
    for name in network.memberships.iter().map(|it| &it.network) {
        let is_own_bridge = name == BRIDGE_NETWORK && settings.project().is_some();
        require(
            is_own_bridge
                || name == NO_NETWORK
                || owns(name)
                || (name == HOST_NETWORK && user.may_use_lan),
            "--join",
            name,
        );
    }
    // Refuse a fixed IP address in a network that the user does not own, because the user would take that address away
    // from the network's other users.
    for joined in network.memberships.iter().filter(|it| !owns(&it.network)) {
        require(joined.addresses.is_empty(), "--join", joined);
    }

    for mount in &mounts.volumes {
        let is_own = match config.get::<VolumeResource>(&mount.volume) {
            Some(volume) => volume.project.is_some_and(|it| user.has_project(&it)),
            None => owns(&mount.volume),
        };
        require(is_own, "--volume", mount);
    }
    // An NFS server trusts the node's address, and asks for no password.
    for share in &mounts.network_mounts {
        require(
            share.file_system == NetworkFileSystem::Cifs,
            "--fstab",
            &share.device,
        );
    }
    for mount in &mounts.shared {
        let shared = SharedPath::containing(config, &mount.source);
        let is_granted = shared
            .zip(project_name(settings))
            .is_some_and(|((_, it), project)| it.projects.contains(&project));
        require(is_granted, "--shared", mount);
    }
    if let Some(project) = settings.spec.socket_project() {
        let is_granted = socket_holder(config, project).is_some();
        require(is_granted, "--docker-socket", &"without a grant");
    }
    for secret in &mounts.secrets {
        require(owns(&secret.name), "--secret", &secret.name);
    }

    for dependency in &lifecycle.dependencies {
        require(
            owns(&dependency.service),
            "--depends-on",
            &dependency.service,
        );
    }
    for destination in &network.destinations {
        require(owns(&destination.host), "--connect", destination);
    }
    for prefix in &security.key_prefixes {
        require(user.allows_key(prefix.as_bytes()), "--key-prefix", prefix);
    }
    for bucket in &security.buckets {
        require(user.allows_bucket(bucket), "--bucket", bucket);
    }

    // Refuse UDP port 53, because the service would answer DNS queries in place of the cluster's name server.
    let serves_dns = network.udp_ports().any(|it| it.node == 53);
    require(!serves_dns, "--port", &"53/udp");

    // A service on port 443 of the applications' address would receive the requests for all applications.
    for port in &network.ports {
        let reserved = ports::reserved_for(port.node, port.is_udp);
        require(reserved.is_none(), "--port", port);
    }
    excess
}

fn project_name(settings: &ContainerSettings) -> Option<String> {
    settings.project().map(ToString::to_string)
}

fn definition_at(
    config: &Configuration,
    key: &ResourceKey,
) -> Result<Option<ServiceDefinition>, Failure> {
    let binding = match key.node {
        Some(_) => Binding::Node,
        None => Binding::Cluster,
    };
    let view = config.for_node(key.node.unwrap_or(0));
    ServiceDefinition::get(&view, binding, &key.name)
}
