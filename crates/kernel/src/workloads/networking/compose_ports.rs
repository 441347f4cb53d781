//! Chooses the published ports of Docker containers.
//!
//! A port that the client names is never changed. If it is taken, the start of the container fails, as with Docker.

use super::ports::reserved_for;
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::service::record::Labels;
use crate::workloads::containers::service::{ServiceResource, all_containers};
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use rayos_base::failure::Failure;
use rayos_base::sorted::SortedSet;
use rayos_config::Configuration;
use rayos_planner::state::Binding;
use rayos_proxy::resources::BalancerResource;
use rayos_service_spec::network::PublishedPort;

/// The host ports for Docker containers that ask for any port. The range is below the source ports of NAT and of the
/// nodes' own connections, so they cannot collide.
const DYNAMIC_PORTS: RangeInclusive<u16> = 16_000..=16_255;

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
                    resource.kind.into_record().unwrap_or_default().labels,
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
        wanted: Option<RangeInclusive<u16>>,
        inner: u16,
    ) -> Result<(), Failure> {
        let range = wanted.unwrap_or(DYNAMIC_PORTS);
        let mut port = *range.start();
        if port != *range.end() {
            let unused = self.find(self.earlier.first(), inner, range.clone());
            let free = unused.or_else(|| range.clone().find(|it| self.is_free(*it)));
            port = free.ok_or("no port is free")?;
        }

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
        reserved_for(port, self.is_udp).is_none() && !self.used.contains(&port)
    }
}
