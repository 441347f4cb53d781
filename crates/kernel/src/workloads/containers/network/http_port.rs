//! The port of a service to which the mesh sends requests.
//!
//! The *mesh* is the cluster's HTTP reverse proxy. It must know the port on which a service serves HTTP, but Compose
//! files and Docker's clients do not say which port that is. So the command `mesh serve` takes the port as an option or
//! guesses it. When the service is updated, the new version inherits the port.
//!
//! Invariant: a service in a Compose project or a Docker network gets requests from the mesh only if it has
//! `--http-port`. Exposing a port is not enough, because Docker keeps exposed ports private.

use crate::workloads::containers::service::record::{Labels, compose_service};
use crate::workloads::containers::service::settings::ContainerSettings;
use crate::workloads::containers::service::{ServiceDefinition, ServiceKind, ServiceResource};
use crate::workloads::name::Name;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_config::{Configuration, Kind, Resource};
use rayos_planner::state::Binding;
use rayos_proxy::gateway::registry::ROUTE_OPTIONS;
use rayos_proxy::gateway::routes::MeshRoute;
use rayos_proxy::resources::MeshRouteResource;
use serde::{Deserialize, Serialize};

/// The usual ports of HTTP servers, the likeliest first.
const HTTP_PORTS: [u16; 4] = [80, 8080, 8000, 3000];
/// Ports below this one, other than 80, are assumed to serve other protocols than HTTP.
const USER_PORT_FIRST: u16 = 1024;
/// Well-known ports that do not serve plain HTTP: those of databases, queues, SSH and HTTPS.
const OTHER_PORTS: [u16; 9] = [1433, 2222, 3306, 5432, 5672, 6379, 8443, 11211, 27017];

/// The HTTP port that `mesh serve` has chosen for a service whose containers were created through the Docker API. The
/// port is a resource of its own, so that it survives when a Docker client deletes and recreates the containers.
#[derive(Serialize, Deserialize)]
pub(crate) struct HttpPortResource {
    port: u16,
}

impl Resource for HttpPortResource {
    const KIND: Kind = Kind::named("http-port");
}

impl ContainerSettings {
    /// The full name of the Compose service to which a Docker container with these labels belongs.
    pub(crate) fn compose_service(&self, labels: &Labels) -> Option<Name> {
        compose_service(self.project(), labels)
    }

    pub(crate) fn served_port(&self) -> Option<u16> {
        let network = &self.spec.network;
        if network.http_port.is_some()
            || self.project().is_some()
            || !network.memberships.is_empty()
        {
            return network.http_port;
        }
        network.exposed.first().copied()
    }

    /// Guesses the port on which the container serves HTTP. Published ports are tried before those that are only
    /// exposed.
    fn guess_http_port(&self) -> Option<u16> {
        let network = &self.spec.network;
        let published = Vec::from_iter(network.tcp_ports().map(|it| it.container));
        let may_be_http = |port: &u16| *port >= USER_PORT_FIRST && !OTHER_PORTS.contains(port);
        [&published, &network.exposed]
            .into_iter()
            .find_map(|ports| {
                let usual = HTTP_PORTS.into_iter().find(|it| ports.contains(it));
                usual.or_else(|| ports.iter().copied().find(may_be_http))
            })
    }

    fn set_http_port(&mut self, port: u16) {
        self.spec.network.expose(port);
        self.spec.network.http_port = Some(port);
    }

    /// Sets the HTTP port in these settings, which are for a new version of a service, if they have none and a mesh
    /// route leads to the service. Without a port, the route would stop working after the update.
    pub(crate) fn follow_routes(&mut self, config: &Configuration) {
        let service = self.name.clone();
        self.follow_routes_to(config, &service);
    }

    /// Like `follow_routes`, for a container that the mesh knows by the name `service`.
    pub(crate) fn follow_routes_to(&mut self, config: &Configuration, service: &str) {
        if self.spec.network.http_port.is_some() || !is_routed(config, service) {
            return;
        }

        let stored = config.get::<HttpPortResource>(service).map(|it| it.port);
        if let Some(port) = self
            .earlier_http_port(config)
            .or(stored)
            .or_else(|| self.guess_http_port())
        {
            self.set_http_port(port);
        }
    }

    fn earlier_http_port(&self, config: &Configuration) -> Option<u16> {
        let definition = ServiceDefinition::get(config, Binding::Cluster, &self.name).ok()??;
        let old = &definition.settings.spec.network;
        let port = old.http_port?;

        let was_published = old.tcp_ports().any(|it| it.container == port);
        let is_dropped = was_published && !self.spec.network.listens_on(port);
        (!is_dropped).then_some(port)
    }
}

pub(crate) fn routes_to(config: &Configuration, service: &str) -> Vec<MeshRoute> {
    let mut routes = Vec::new();
    for (_, MeshRouteResource(options)) in config.all::<MeshRouteResource>() {
        let mut route = MeshRoute::default();
        let is_valid = options.parse_into(&[ROUTE_OPTIONS], &mut route).is_ok();
        if is_valid && route.to.iter().any(|(name, _)| **name == *service) {
            routes.push(route);
        }
    }
    routes
}

fn is_routed(config: &Configuration, service: &str) -> bool {
    !routes_to(config, service).is_empty()
}

pub(crate) struct ServedPort {
    pub port: u16,
    /// Whether containers restart to open the port.
    pub needs_restart: bool,
}

/// Sets the port to which the mesh sends the requests for the service `name`, and returns that port. If `port` is
/// `None`, the service's current HTTP port is kept, or else one is guessed. Returns `None` if the cluster has no
/// container service of that name.
pub(crate) fn add_to_mesh(
    config: &mut Configuration,
    name: &str,
    port: Option<u16>,
) -> Result<Option<ServedPort>, Failure> {
    let mut members = Vec::new();
    for (key, resource) in
        ServiceResource::all(config, Binding::Cluster).filter(|(_, it)| it.kind.image().is_some())
    {
        let Ok(definition) = resource.definition(config, Binding::Cluster, key) else {
            continue;
        };
        let record = resource.kind.record();
        let service = record.and_then(|it| definition.settings.compose_service(&it.labels));
        if service.as_deref().unwrap_or(key) == name {
            members.push((resource, definition.settings));
        }
    }

    let Some((_, first)) = members.first() else {
        return Ok(None);
    };
    let Some(port) = port
        .or(first.served_port())
        .or_else(|| first.guess_http_port())
    else {
        return Err(format!("cannot tell the HTTP port of {name}; add --port PORT").into());
    };

    forget_unrouted(config);
    let mut needs_restart = false;
    for (mut resource, mut settings) in members {
        if resource.kind.record().is_some() {
            config.put(name, &HttpPortResource { port });
        }
        if settings.served_port() == Some(port) {
            continue;
        }
        needs_restart |= resource.replicas > 0;

        settings.set_http_port(port);
        resource.spec.network = settings.spec.network;
        // A container that was created through the Docker API does not restart when its options change, so it would not
        // open the new port. Force a restart by incrementing `run`, which counts the requests to start the container.
        if let ServiceKind::Retained { record, .. } = &mut resource.kind
            && resource.replicas > 0
        {
            record.run = record.run.saturating_add(1);
            record.stop = None;
        }
        config.put(&settings.name, &resource);
    }

    Ok(Some(ServedPort {
        port,
        needs_restart,
    }))
}

fn forget_unrouted(config: &mut Configuration) {
    let stored = config.of_kind(HttpPortResource::KIND).into_keys();
    let names = Vec::from_iter(stored.map(String::from));
    for name in names {
        if !is_routed(config, &name) {
            config.remove::<HttpPortResource>(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guess_skips_other_protocols() {
        for (options, port) in [
            (["-p=222:22", "-p=3000"], Some(3000)),
            (["-p=53", "-p=81:80"], Some(80)),
            (["--expose=80", "-p=2283"], Some(2283)),
            (["-p=443", "--expose=5432"], None),
        ] {
            let settings = ContainerSettings::parse("a", &options).unwrap();
            assert_eq!(settings.guess_http_port(), port);
        }
    }
}
