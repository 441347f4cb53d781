//! Chooses the published ports of Docker containers.
//!
//! A service's port is published on every node, so it can collide with a port that the nodes need themselves. Such a
//! TCP port is replaced by a *substitute*, a free port above `SUBSTITUTE_OFFSET`. For example, port 80 becomes 30080,
//! or the next free port after that.
//!
//! Containers never get ports 80 and 443, where the nodes serve their dashboard. A web application there would have the
//! same origin as the dashboard, and could read the dashboard's tokens in the browser.
//!
//! A substitute may equal the source port of an outgoing connection. That is harmless, because TCP and NAT tell
//! connections apart by their remote ends.

use super::ports::reserved_for;
use super::udp_ports;
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::service::record::Labels;
use crate::workloads::containers::service::{ServiceResource, all_containers};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use rayos_base::failure::Failure;
use rayos_base::sorted::SortedSet;
use rayos_config::Configuration;
use rayos_http::virtual_hosts::{HTTPS_PORT, is_web_port};
use rayos_proxy::resources::BalancerResource;
use rayos_service::network::PublishedPort;
use rayos_workloads::state::Binding;

const SUBSTITUTE_OFFSET: u16 = 30_000;
/// The host ports for Docker containers that ask for any port. The range is below the source ports of NAT and of the
/// nodes' own connections, so they cannot collide.
const DYNAMIC_PORTS: RangeInclusive<u16> = 16_000..=16_255;

fn substitution_note(name: &str, wanted: u16, port: u16) -> String {
    let user = reserved_for(wanted).unwrap_or("others");
    format!("{name} is published at port {port}, because {wanted} is kept for {user}")
}

fn mesh_advice(name: &str) -> String {
    format!("to reach {name} at ports 80 and 443, run: mesh serve HOST {name}")
}

const fn substitutes(wanted: u16) -> RangeInclusive<u16> {
    SUBSTITUTE_OFFSET + wanted % SUBSTITUTE_OFFSET..=u16::MAX
}

/// The published ports of one protocol.
#[derive(Default)]
pub(crate) struct PortTable {
    is_udp: bool,
    used: SortedSet<u16>,
    /// The ports of stopped containers and of the services in `earlier`. A container may ask for one of them, but the
    /// search for an unused port skips them.
    avoided: SortedSet<u16>,
    /// The services that the new container replaces. If possible, the new container gets the same host ports.
    earlier: Vec<ContainerSettings>,
}

impl PortTable {
    pub(crate) fn new(
        config: &Configuration,
        is_udp: bool,
        is_replaced: &dyn Fn(&ContainerSettings, &Labels) -> bool,
    ) -> Self {
        let mut table = Self {
            is_udp,
            ..Self::default()
        };

        for (_, balancer) in config
            .all::<BalancerResource>()
            .filter(|(_, it)| it.udp == is_udp)
        {
            table.used.insert(balancer.port.get());
        }

        let mut add = |service: ContainerSettings, is_dormant: bool, labels: Labels| {
            let is_earlier = is_replaced(&service, &labels);
            for port in service.spec.network.published(is_udp).map(|it| it.node) {
                if is_earlier || is_dormant {
                    table.avoided.insert(port);
                } else {
                    table.used.insert(port);
                }
            }
            if is_earlier {
                table.earlier.push(service);
            }
        };

        for (name, resource) in ServiceResource::all(config, Binding::Cluster) {
            if let Ok(service) = resource.definition(config, Binding::Cluster, name) {
                let is_dormant = resource.is_dormant();
                add(
                    service.settings,
                    is_dormant,
                    resource.container.unwrap_or_default().labels,
                );
            }
        }
        for container in all_containers(config) {
            add(container, false, Labels::new());
        }
        table
    }

    /// Returns the table from which a new Docker container gets its ports. When Compose recreates a container, it
    /// creates the new one while the old one still exists, so the old container's ports count as free.
    pub(crate) fn for_container(
        config: &Configuration,
        is_udp: bool,
        settings: &ContainerSettings,
        labels: &Labels,
    ) -> Self {
        let identity = |settings: &ContainerSettings, labels: &Labels| {
            let number = labels.get("com.docker.compose.container-number");
            settings.compose_service(labels).zip(number.cloned())
        };
        let own = identity(settings, labels);
        Self::new(config, is_udp, &|other, labels| {
            own.is_some() && own == identity(other, labels)
        })
    }

    /// Publishes the container port `inner` at a host port in the range `wanted`, or in `DYNAMIC_PORTS` if `wanted` is
    /// `None`. If `wanted` is a single port, a conflict with another container is found only when the container starts.
    pub(crate) fn publish(
        &mut self,
        settings: &mut ContainerSettings,
        labels: &Labels,
        wanted: Option<RangeInclusive<u16>>,
        inner: u16,
        notes: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let name = settings
            .compose_service(labels)
            .unwrap_or_else(|| settings.name.clone());
        let range = wanted.unwrap_or(DYNAMIC_PORTS);
        let first = *range.start();
        let old = self.earlier.first();

        let port = match self.reserved_for(first) {
            _ if first != *range.end() => {
                let unused = self.find(old, inner, range.clone());
                let port = unused.or_else(|| range.clone().find(|it| self.is_free(*it)));
                port.ok_or("no port is free")?
            }
            None => first,
            Some(_) if !self.is_udp => {
                let port = self
                    .find(old, inner, substitutes(first))
                    .ok_or("no port is free")?;
                notes.push(substitution_note(&name, first, port));
                if is_web_port(first) && !notes.contains(&mesh_advice(&name)) {
                    notes.push(mesh_advice(&name));
                }
                port
            }
            Some(_) if first == HTTPS_PORT => {
                notes.push(format!("{name} is not published at port {first}/udp, because the nodes speak HTTP/3 themselves"));
                return Ok(());
            }
            Some(purpose) => {
                return Err(Failure::malformed(format_args!(
                    "port {first}/udp is reserved for {purpose}; publish another"
                )));
            }
        };

        self.used.insert(port);
        settings.spec.network.ports.push(PublishedPort {
            node: port,
            container: inner,
            is_udp: self.is_udp,
        });
        Ok(())
    }

    /// Gives a stopped container new host ports, if other containers have taken its ports in `DYNAMIC_PORTS` meanwhile.
    /// A port for which `is_fixed` is true was chosen by the user, and stays. Returns whether any port has changed.
    pub(crate) fn maybe_reassign(
        config: &Configuration,
        settings: &mut ContainerSettings,
        is_fixed: &dyn Fn(u16) -> bool,
    ) -> bool {
        let mut has_changed = false;
        for is_udp in [false, true] {
            let published = settings.spec.network.ports.iter_mut();
            let of_protocol = published.filter(|it| it.is_udp == is_udp);
            let mut ports = Vec::from_iter(of_protocol.map(|it| &mut it.node));
            ports.retain(|it| DYNAMIC_PORTS.contains(&**it) && !is_fixed(**it));
            if ports.is_empty() {
                continue;
            }
            let mut table = Self::new(config, is_udp, &|it, _| it.name == settings.name);
            for port in ports {
                if !table.is_free(*port)
                    && let Some(free) = table.find(None, 0, DYNAMIC_PORTS)
                {
                    table.avoided.insert(free);
                    *port = free;
                    has_changed = true;
                }
            }
        }
        has_changed
    }

    /// Returns a free host port in `range`, if possible the one at which `old` publishes the container port `inner`.
    fn find(
        &self,
        old: Option<&ContainerSettings>,
        inner: u16,
        mut range: RangeInclusive<u16>,
    ) -> Option<u16> {
        let networks = old.iter().map(|it| &it.spec.network);
        for published in networks.flat_map(|it| it.published(self.is_udp)) {
            let port = published.node;
            if published.container == inner && self.is_free(port) && range.contains(&port) {
                return Some(port);
            }
        }
        range.find(|it| self.is_free(*it) && !self.avoided.contains(it))
    }

    pub(crate) fn is_used(&self, port: u16) -> bool {
        self.used.contains(&port)
    }

    fn is_free(&self, port: u16) -> bool {
        self.reserved_for(port).is_none() && !self.used.contains(&port)
    }

    fn reserved_for(&self, port: u16) -> Option<&'static str> {
        if self.is_udp {
            udp_ports::reserved_for(port)
        } else {
            reserved_for(port)
        }
    }
}
