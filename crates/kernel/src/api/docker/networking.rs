//! The networks and ports of a container, for create and inspect.
//!
//! A *pod* is a group of containers that run on one node and share a network namespace. It implements Docker's
//! `--network container:NAME`. The container `NAME` is called the *owner* of the namespace.

use super::caller::ApiCaller;
use crate::security::users::Scope;
use crate::subsystem::KernelContext;
use crate::subsystem::{ConfigChange, TaskContext};
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::network::peers::{ConfinedProject, NO_NETWORK};
use crate::workloads::name::{self, NAME_BYTES_MAX, Name};
use crate::workloads::networking::compose_ports::PortTable;
use crate::workloads::networking::networks::{self, HOST_NETWORK, NetworkView};
use crate::workloads::operations::container;
use crate::workloads::schedule::inventory::{ContainerView, lan_address};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::failure::Failure;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::verdict::Verdict;
use rayos_config::Configuration;
use rayos_docker::json::{list_or_null, pairs_or_null};
use rayos_docker::networks::{
    EndpointRequest, NetworkingRequest, SHARED_IS_EXCLUSIVE, ipam_config, network_owner,
};
use rayos_docker::ports::PortBinding;
use rayos_docker::ports::{ContainerPort, PortMapping, PortsRequest, port_list, port_map};
use rayos_docker::{ApiError, RequestedSettings, json};
use rayos_fabric::containers::replica_address;
use rayos_planner::state::slot_of;
use rayos_planner::virtual_address::service_address;
use rayos_service_spec::TextForm;
use rayos_service_spec::network::{LanMode, MacAddress, PublishedPort};
use rayos_service_spec::network::{NETWORKS_MAX, NetworkMembership};
use serde_json::{Value, json};

const HOST_IS_EXCLUSIVE: &str = "a container cannot be in the network host and in another";
const NONE_IS_EXCLUSIVE: &str = "a container cannot be in the network none and in another";

pub(super) fn is_visible(scope: &Scope, network: &NetworkView) -> bool {
    network.is_built_in() || scope.sees(network.resource.project.as_deref())
}

pub(super) fn not_found(reference: &str) -> ApiError {
    ApiError::not_found(format!("network {reference} not found"))
}

/// Finds a network by its ID, its name or a prefix of its ID. A network that the caller may not see is not found.
pub(super) fn find_network<'a>(
    all: &'a SortedMap<String, NetworkView>,
    scope: &Scope,
    reference: &str,
) -> Result<&'a NetworkView, ApiError> {
    let visible = || all.values().filter(|it| is_visible(scope, it));
    let by_id = Vec::from_iter(visible().filter(|it| it.id().starts_with(reference)));
    let by_name = Vec::from_iter(visible().filter(|it| it.resource.name.as_str() == reference));
    match (&by_id[..], &by_name[..]) {
        (&[network], _) if network.id() == reference => Ok(network),
        (_, &[network]) | (&[network], &[]) => Ok(network),
        (&[], &[]) => Err(not_found(reference)),
        _ => Err(ApiError::bad_request(format!(
            "network {reference} is ambiguous; use its ID"
        ))),
    }
}

/// Derives a new container's project from the networks in its create request: returns the project of the first network
/// that has one.
///
/// A network such as `proxy` may belong to one project and still be used by many. So only a network that is named after
/// its project, such as `shop_default`, counts. For a caller who is limited to certain projects, every network counts.
pub(super) fn project_of(config: &Configuration, scope: &Scope, body: &Value) -> Option<String> {
    let all = networks::list(config);
    let request = NetworkingRequest::parse(body).ok()?;
    let joined = resolve(&all, scope, request.endpoints, &mut Vec::new()).ok()?;
    joined
        .iter()
        .filter(|(network, _)| scope.is_limited() || network.is_named_after_project())
        .find_map(|(network, _)| network.resource.project.clone())
}

/// If the create request has `--network container:NAME`, returns the container `NAME`.
pub(super) async fn find_owner(
    cx: &mut TaskContext,
    caller: &ApiCaller,
    body: &Value,
) -> Result<Option<ContainerView>, ApiError> {
    let mode = NetworkingRequest::parse(body)?.mode;
    match network_owner(&mode) {
        Some(reference) => caller.find_container(cx, reference).await.map(Some),
        None => Ok(None),
    }
}

/// Puts a new container into the pod of `owner`, so that the two share a network namespace.
pub(super) async fn join_pod(
    cx: &mut TaskContext,
    change: &ConfigChange,
    owner: &ContainerView,
    settings: &mut ContainerSettings,
) -> Result<(), ApiError> {
    let name = &owner.name;
    if owner.settings.project() != settings.project() {
        return Err(ApiError::conflict(format!(
            "cannot share the network of {name}, which is in another project"
        )));
    }

    settings.spec.placement.pod = ensure_pod(cx, change, owner).await?;
    // Whichever container starts first creates the namespace.
    let theirs = &owner.settings.spec.network;
    let own = &mut settings.spec.network;
    own.lan = theirs.lan;
    own.lan_ip = theirs.lan_ip;
    own.mac_address = theirs.mac_address;
    Ok(())
}

/// Returns the pod of `owner`. If `owner` is in no pod yet, puts it into a new one, which fails if `owner` is running.
pub(super) async fn ensure_pod(
    cx: &mut TaskContext,
    change: &ConfigChange,
    owner: &ContainerView,
) -> Result<Option<Name>, ApiError> {
    if let Some(pod) = &owner.settings.spec.placement.pod {
        return Ok(Some(pod.clone()));
    }

    if is_attached(owner) {
        return Err(ApiError::conflict(format!(
            "{} was started without sharing its network; stop it first",
            owner.name
        )));
    }

    // Name the pod after the owner's ID, not its name. When Compose recreates the owner, the old and the new container
    // exist together for a while. They listen on the same ports, so they cannot be in the same pod.
    let short = &owner.id[..NAME_BYTES_MAX];
    let in_project = owner.settings.name_in_project(short);
    let pod = in_project.or_else(|| name::parse(short));
    container::update(cx, change, owner, &mut |_, theirs, _| {
        theirs.spec.placement.pod.clone_from(&pod);
        Ok(())
    })
    .await?;
    Ok(pod)
}

/// Finds the network of each endpoint, which is Docker's term for a container's attachment to a network. A request may
/// name a network twice, in `NetworkMode` and in `EndpointsConfig`. The later entry then replaces the earlier one.
fn resolve<'a>(
    all: &'a SortedMap<String, NetworkView>,
    scope: &Scope,
    endpoints: Vec<EndpointRequest>,
    warnings: &mut Vec<String>,
) -> Result<Vec<(&'a NetworkView, EndpointRequest)>, ApiError> {
    let mut joined = Vec::<(&NetworkView, EndpointRequest)>::new();
    for endpoint in endpoints {
        let network = find_network(all, scope, &endpoint.network)?;
        for (key, _) in &endpoint.driver_options {
            warnings.push(format!("the driver option {key} has no effect"));
        }
        match joined.iter_mut().find(|(it, _)| it.key == network.key) {
            Some((_, earlier)) => *earlier = endpoint,
            None => joined.push((network, endpoint)),
        }
    }
    Ok(joined)
}

/// Sets the networks and ports of a new container, and returns warnings.
///
/// It allocates host ports, so it must be called within the configuration change that creates the container.
pub(super) fn configure(
    config: &Configuration,
    scope: &Scope,
    body: &Value,
    image_ports: &[String],
    settings: &mut ContainerSettings,
    requested: &mut RequestedSettings,
) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    let all = networks::list(config);
    let mut request = NetworkingRequest::parse(body)?;
    let links = request.links.clone();
    let has_endpoint_mac = request.endpoints.iter().any(|it| it.mac.is_some());
    if request.mode == NO_NETWORK && request.endpoints.iter().any(|it| it.network != NO_NETWORK) {
        return Err(ApiError::bad_request(NONE_IS_EXCLUSIVE));
    }
    if !links.is_empty() {
        warnings.push("links give host names, but no environment variables".into());
    }
    for (network, mut endpoint) in resolve(&all, scope, request.endpoints, &mut warnings)? {
        // Compose lists each link both in `HostConfig` and in the endpoint, so drop the duplicates.
        request.links.retain(|it| !endpoint.links.contains(it));
        endpoint.links.append(&mut request.links);
        connect(network, &endpoint, settings, requested)?;
    }
    networks::update_isolation(&all, settings);

    let exposed = Vec::from_iter(
        image_ports
            .iter()
            .filter_map(|it| ContainerPort::parse(it).ok()),
    );
    let ports = PortsRequest::parse(body, &exposed)?;
    let labels = SortedMap::from_iter(json::pairs(body, "Labels")?);
    if network_owner(&request.mode).is_some() && !(ports.bindings.is_empty() && links.is_empty()) {
        return Err(ApiError::bad_request(SHARED_IS_EXCLUSIVE));
    }
    let is_joining = network_owner(&request.mode).is_some();
    if settings.spec.network.lan.is_some() && !is_joining {
        complete_lan(settings, &labels, request.mac);
    } else if request.mac.is_some() || has_endpoint_mac {
        warnings
            .push("the MAC address has no effect, because the container is not on the LAN".into());
    }

    let is_host = settings.spec.network.lan == Some(LanMode::Host);
    // A monitor such as Beszel's agent mounts nothing of the host except this socket, so it gets no error.
    if is_host && settings.spec.mounts.docker_socket.is_some() {
        warnings.push(
            "a monitor sees only its own virtual machine, not the node; watch the nodes on the dashboard".into(),
        );
    }
    if is_host {
        if !ports.bindings.is_empty() || !ports.loopback.is_empty() {
            warnings.push("published ports are discarded when using host network mode".into());
        }
    } else if settings.spec.network.is_internal && !ports.bindings.is_empty() {
        warnings.push("no port is published, because all its networks are internal".into());
    } else {
        publish(config, &ports, &labels, settings)?;
    }
    for port in ports.exposed.iter().filter(|it| !it.is_udp && !is_host) {
        settings.spec.network.expose(port.number);
    }
    let service = settings
        .compose_service(&labels)
        .unwrap_or_else(|| settings.name.clone());
    settings.follow_routes_to(config, &service);
    for PortBinding { port, host_ports } in ports.loopback.iter().filter(|_| !is_host) {
        let node = host_ports.as_ref().map_or(port.number, |it| *it.start());
        settings.spec.network.loopback_ports.push(PublishedPort {
            node,
            container: port.number,
            is_udp: port.is_udp,
        });
        warnings.push(format!(
            "127.0.0.1:{node} is only for a reverse proxy: a container with the host's network reaches it there, and so does: mesh serve HOST {service}"
        ));
    }

    requested.network_mode = Some(request.mode);
    requested.links = links;
    requested.ports = ports.requested;
    Ok(warnings)
}

fn publish(
    config: &Configuration,
    ports: &PortsRequest,
    labels: &SortedMap<String, String>,
    settings: &mut ContainerSettings,
) -> Result<(), ApiError> {
    for is_udp in [false, true] {
        let mut bindings =
            Vec::from_iter(ports.bindings.iter().filter(|it| it.port.is_udp == is_udp));
        if bindings.is_empty() {
            continue;
        }
        // Publish the bindings with the fewest possible host ports first. Otherwise a binding that accepts any port
        // could take the only port that another binding accepts.
        bindings.sort_indirect_by_key(|it| {
            it.host_ports
                .as_ref()
                .map_or(usize::MAX, |range| range.len())
        });
        let mut table = PortTable::for_container(config, is_udp, settings, labels);
        for binding in bindings {
            let wanted = binding.host_ports.clone();
            table.publish(settings, wanted, binding.port.number)?;
        }
    }
    Ok(())
}

/// Chooses new host ports for a stopped container that is about to start, if other containers have taken its ports in
/// the meantime. Only ports that were chosen automatically are changed, not those that the user asked for.
pub(super) async fn reassign_ports(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
) -> Result<(), ApiError> {
    if view.is_enabled || !view.settings.is_retained {
        return Ok(());
    }
    let fixed = view.requested.ports.fixed_host_ports();
    let is_fixed = |port: u16| fixed.iter().any(|it| it.contains(&port));
    let is_needed = cx.with(|kernel, _| {
        let mut draft = ContainerSettings::clone(&view.settings);
        PortTable::maybe_reassign(kernel.config.current(), &mut draft, &is_fixed)
    });
    if is_needed {
        container::update(cx, change, view, &mut |config, settings, _| {
            PortTable::maybe_reassign(config, settings, &is_fixed);
            Ok(())
        })
        .await?;
    }
    Ok(())
}

fn link_text((target, alias): &(String, String)) -> String {
    format!("{target}:{alias}")
}

pub(super) fn connect(
    network: &NetworkView,
    endpoint: &EndpointRequest,
    settings: &mut ContainerSettings,
    requested: &mut RequestedSettings,
) -> Result<(), Failure> {
    let name = &network.resource.name;
    if !network.admits(settings.project()) {
        let owner = network.resource.project.as_deref().unwrap_or_default();
        let text = format_args!(
            "network {name} is private to the project {owner}; remove it, or choose another name"
        );
        return Err(Failure::with_verdict(Verdict::Forbidden, text));
    }

    // Look only at the networks that the container has joined explicitly. `ContainerSettings::membership` would also
    // report the project's default network for a container that has joined none, and joining that network would then be
    // refused.
    let memberships = &mut settings.spec.network.memberships;
    if memberships.iter().any(|it| it.network == network.key) {
        let text = format_args!("endpoint already exists in network {name}");
        return Err(Failure::with_verdict(Verdict::Forbidden, text));
    }

    let mode = requested.network_mode.as_deref().unwrap_or_default();
    if network_owner(mode).is_some() {
        return Err(Failure::malformed(format_args!("{SHARED_IS_EXCLUSIVE}")));
    }
    let has_no_network = mode == NO_NETWORK;
    if !memberships.is_empty() && (has_no_network || network.key == NO_NETWORK) {
        return Err(Failure::malformed(format_args!("{NONE_IS_EXCLUSIVE}")));
    }

    let is_host = network.key == HOST_NETWORK;
    if !memberships.is_empty() && (is_host || mode == HOST_NETWORK) {
        return Err(Failure::malformed(format_args!("{HOST_IS_EXCLUSIVE}")));
    }

    network.check_addresses(&endpoint.addresses)?;
    let membership = membership_of(network, endpoint);
    if memberships.len() >= NETWORKS_MAX || !membership.is_valid() {
        return Err(Failure::malformed(format_args!(
            "cannot join {name}: too many networks, or invalid or too many aliases, addresses or links"
        )));
    }

    memberships.push(membership);
    if is_host || network.resource.lan {
        join_lan(endpoint, is_host, settings)?;
    }
    if !endpoint.driver_options.is_empty() {
        let options = SortedMap::from_iter(endpoint.driver_options.clone());
        requested
            .driver_options
            .insert(network.key.clone(), options);
    }
    Ok(())
}

fn join_lan(
    endpoint: &EndpointRequest,
    is_host: bool,
    settings: &mut ContainerSettings,
) -> Result<(), Failure> {
    let own = &mut settings.spec.network;
    if own.lan.is_some() {
        return Err(Failure::malformed(format_args!(
            "a container can be in only one network on the LAN"
        )));
    }
    own.lan = Some(if is_host {
        LanMode::Host
    } else {
        LanMode::Macvlan
    });
    own.lan_ip = endpoint
        .addresses
        .iter()
        .copied()
        .find(IpAddr::is_ipv4)
        .or(own.lan_ip);
    own.mac_address = endpoint.mac;
    Ok(())
}

/// Gives a new container on the LAN a MAC address that stays the same when Compose recreates the container.
fn complete_lan(
    settings: &mut ContainerSettings,
    labels: &SortedMap<String, String>,
    mac: Option<MacAddress>,
) {
    let mut derived = None;
    if settings.spec.network.lan == Some(LanMode::Host) {
        // On a Docker host, a project's containers with the host's network reach each other at `localhost`.
        settings.spec.placement.pod = settings.name_in_project(HOST_NETWORK);
    } else if let Some(service) = settings.compose_service(labels) {
        let number = labels.get("com.docker.compose.container-number");
        derived = Some(MacAddress::of_name(
            settings.project(),
            &format!("{service} {}", number.map_or("", |it| it)),
        ));
    }

    let own = &mut settings.spec.network;
    own.mac_address = own.mac_address.or(mac).or(derived);
}

fn membership_of(network: &NetworkView, endpoint: &EndpointRequest) -> NetworkMembership {
    let aliases = endpoint.aliases.iter().map(|it| it.to_ascii_lowercase());
    let links = endpoint.links.iter();
    let links =
        links.map(|(target, alias)| (target.to_ascii_lowercase(), alias.to_ascii_lowercase()));
    NetworkMembership {
        network: network.key.clone(),
        aliases: aliases.collect(),
        addresses: endpoint.addresses.clone(),
        links: links.collect(),
    }
}

pub(super) fn disconnect(
    network: &NetworkView,
    settings: &mut ContainerSettings,
    requested: &mut RequestedSettings,
) -> Result<(), Failure> {
    if settings.membership(&network.key).is_none() {
        return Err(format!(
            "the container is not connected to network {}",
            network.resource.name
        )
        .into());
    }

    let memberships = &mut settings.spec.network.memberships;
    memberships.retain(|it| it.network != network.key);
    requested.driver_options.remove(&network.key);
    if network.key == HOST_NETWORK || network.resource.lan {
        let own = &mut settings.spec.network;
        own.lan = None;
        own.lan_ip = None;
        own.mac_address = None;
    }
    Ok(())
}

/// Whether the container is alive, and therefore occupies its addresses and ports.
pub(super) const fn is_attached(view: &ContainerView) -> bool {
    view.status.state.is_alive()
}

/// Returns an address at which the other containers in the network reach this container, if it is running.
pub(super) fn address(
    config: &Configuration,
    view: &ContainerView,
    membership: &NetworkMembership,
) -> Option<IpAddr> {
    if !is_attached(view) || membership.network == NO_NETWORK {
        return None;
    }
    let is_main = |it: &IpAddr| matches!(it, IpAddr::V4(address) if !address.is_link_local());
    let fixed = membership.addresses.iter().copied().find(is_main);
    let own = match view.replica_id {
        Some(id) if view.runtime.features().is_routed => replica_address(slot_of(id)),
        _ => virtual_address(config, view),
    };
    fixed.or(Some(own.into()))
}

fn virtual_address(config: &Configuration, view: &ContainerView) -> Ipv4Addr {
    let name = if view.settings.is_retained {
        view.name.as_str()
    } else {
        &view.service
    };
    let project = view.settings.project();
    match project.and_then(|it| config.get::<ConfinedProject>(it.as_str())) {
        Some(ConfinedProject(block)) => block.address(name),
        None => service_address(name),
    }
}

fn endpoints(config: &Configuration, view: &ContainerView) -> Value {
    let mode = view.requested.network_mode.as_deref();
    let mut endpoints = json!({});
    for membership in view.settings.joined_networks() {
        let is_disconnected = membership.network == NO_NETWORK && mode != Some(NO_NETWORK);
        if is_disconnected {
            continue;
        }
        let network = NetworkView::of_member(config, &view.settings, &membership.network);
        let address = address(config, view, &membership);
        let aliases = [
            &view.settings.spec.network.aliases[..],
            &membership.aliases[..],
        ]
        .concat();
        let links = Vec::from_iter(membership.links.iter().map(link_text));
        let driver_options = view.requested.driver_options.get(&network.key);
        endpoints[network.resource.name.as_str()] = json!({
            "NetworkID": network.id(),
            "Aliases": list_or_null(aliases),
            "Links": list_or_null(links),
            "IPAMConfig": ipam_config(&membership.addresses),
            "DriverOpts": pairs_or_null(driver_options.into_iter().flatten()),
            "IPAddress": address.map(|it| it.to_string()).unwrap_or_default(),
            "IPPrefixLen": address.map_or(0, |_| 32),
            "Gateway": "", "EndpointID": "", "MacAddress": "",
            "GlobalIPv6Address": "", "GlobalIPv6PrefixLen": 0, "IPv6Gateway": "",
        });
    }
    endpoints
}

fn mappings(view: &ContainerView) -> Vec<PortMapping> {
    let network = &view.settings.spec.network;
    let mut ports = view.requested.ports.exposed.clone();
    ports.extend(network.listening_ports().map(|number| ContainerPort {
        number,
        is_udp: false,
    }));
    ports.extend(network.udp_ports().map(|it| ContainerPort {
        number: it.container,
        is_udp: true,
    }));

    let mut mappings = Vec::<PortMapping>::new();
    for port in ports {
        if mappings.iter().all(|it| it.port != port) {
            let published = network.published(port.is_udp);
            let own = published.filter(|it| it.container == port.number);
            let host_ports = own.map(|it| it.node).collect();
            mappings.push(PortMapping { port, host_ports });
        }
    }
    mappings
}

fn mode(view: &ContainerView, endpoints: &Value) -> Value {
    let first = endpoints.as_object().and_then(|it| it.keys().next());
    let mode = view.requested.network_mode.as_ref().or(first);
    mode.map_or("default", String::as_str).into()
}

/// Adds a container's addresses on the LAN to `NetworkSettings`, and returns the IP address.
pub(super) fn describe_lan(
    cx: &KernelContext,
    view: &ContainerView,
    answer: &mut Value,
) -> Option<Ipv4Addr> {
    let mac = view.settings.lan_mac().filter(|_| is_attached(view))?;
    let address = lan_address(cx, &view.settings)?;
    for membership in &view.settings.spec.network.memberships {
        let network =
            NetworkView::of_member(cx.config.current(), &view.settings, &membership.network);
        if network.key == HOST_NETWORK || network.resource.lan {
            let endpoint =
                &mut answer["NetworkSettings"]["Networks"][network.resource.name.as_str()];
            endpoint["IPAddress"] = address.to_string().into();
            endpoint["MacAddress"] = mac.to_string().into();
        }
    }
    Some(address)
}

/// Adds the networks and ports to the answer of `inspect`.
pub(super) fn describe(config: &Configuration, view: &ContainerView, answer: &mut Value) {
    let endpoints = endpoints(config, view);
    let mut mappings = mappings(view);
    for mapping in &mappings {
        answer["Config"]["ExposedPorts"][mapping.port.to_string()] = json!({});
    }
    answer["NetworkSettings"] = json!({
        "Ports": port_map(if is_attached(view) { &mappings[..] } else { &[] }),
        "IPAddress": endpoints["bridge"]["IPAddress"].as_str().unwrap_or_default(),
        "Gateway": "", "MacAddress": "",
        "Networks": endpoints,
    });

    let requested = &view.requested;
    let links = requested.links.iter();
    let links = links.map(|(target, alias)| format!("/{target}:/{}/{alias}", view.name));
    mappings.retain(|it| !it.host_ports.is_empty());
    let host = &mut answer["HostConfig"];
    host["NetworkMode"] = mode(view, &endpoints);
    host["Links"] = list_or_null(Vec::from_iter(links));
    host["PublishAllPorts"] = requested.ports.publishes_all.into();
    host["PortBindings"] = if view.settings.is_retained {
        requested.ports.bindings_json()
    } else {
        port_map(&mappings)
    };
}

/// Adds the networks and ports to a container's entry in the answer of `list`.
pub(super) fn summarize(config: &Configuration, view: &ContainerView, entry: &mut Value) {
    let endpoints = endpoints(config, view);
    let mappings = mappings(view);
    entry["Ports"] = port_list(if is_attached(view) {
        &mappings[..]
    } else {
        &[]
    });
    entry["HostConfig"]["NetworkMode"] = mode(view, &endpoints);
    entry["NetworkSettings"]["Networks"] = endpoints;
}
