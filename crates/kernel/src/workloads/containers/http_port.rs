//! The port of a service to which the mesh sends requests.
//!
//! Invariant: a project's service is in the mesh only with `--http-port`, because Docker keeps exposed ports private.

use super::service::{RunOptions, ServiceResource};
use super::settings::ContainerSettings;
use alloc::format;
use rayos_base::failure::Failure;
use rayos_config::Configuration;
use rayos_proxy::gateway::registry::ROUTE_OPTIONS;
use rayos_proxy::gateway::routes::MeshRoute;
use rayos_proxy::resources::MeshRouteResource;
use rayos_workloads::state::Binding;

/// The likeliest comes first.
const HTTP_PORTS: [u16; 4] = [80, 8080, 8000, 3000];
/// Lower ports are assigned to other protocols.
const USER_PORT_FIRST: u16 = 1024;
/// Databases, queues, SSH and HTTPS.
const OTHER_PORTS: [u16; 9] = [1433, 2222, 3306, 5432, 5672, 6379, 8443, 11211, 27017];

impl ContainerSettings {
    pub(super) fn served_port(&self) -> Option<u16> {
        if self.http_port.is_some() || self.project.is_some() {
            return self.http_port;
        }
        self.exposed.first().copied()
    }

    /// Published ports come before those that are only exposed.
    fn guess_http_port(&self) -> Option<u16> {
        let may_be_http = |port: &u16| *port >= USER_PORT_FIRST && !OTHER_PORTS.contains(port);
        [&self.inner_ports, &self.exposed]
            .into_iter()
            .find_map(|ports| {
                let usual = HTTP_PORTS.into_iter().find(|it| ports.contains(it));
                usual.or_else(|| ports.iter().copied().find(may_be_http))
            })
    }

    fn set_http_port(&mut self, port: u16) {
        if self.listening_ports().all(|it| it != port) {
            self.exposed.push(port);
        }
        self.http_port = Some(port);
    }

    /// Keeps the new version of a scheduled service in the mesh, if a route leads to it.
    pub(crate) fn follow_routes(&mut self, config: &Configuration) {
        if self.http_port.is_some() || !is_routed(config, &self.name) {
            return;
        }
        if let Some(port) = self
            .earlier_http_port(config)
            .or_else(|| self.guess_http_port())
        {
            self.set_http_port(port);
        }
    }

    fn earlier_http_port(&self, config: &Configuration) -> Option<u16> {
        let resource = config.get::<ServiceResource>(&self.name)?;
        let old = resource
            .spec(config, Binding::Cluster, &self.name)
            .ok()?
            .settings;
        let port = old.http_port?;
        let is_dropped =
            old.inner_ports.contains(&port) && self.listening_ports().all(|it| it != port);
        (!is_dropped).then_some(port)
    }
}

fn is_routed(config: &Configuration, service: &str) -> bool {
    config
        .all::<MeshRouteResource>()
        .any(|(_, MeshRouteResource(options))| {
            let mut route = MeshRoute::default();
            let is_valid = options.parse_into(&[ROUTE_OPTIONS], &mut route).is_ok();
            is_valid && route.to.iter().any(|(name, _)| **name == *service)
        })
}

/// Puts a service into the mesh and returns its port, or `None` if the cluster has no such service of containers.
pub(crate) fn add_to_mesh(
    config: &mut Configuration,
    name: &str,
    port: Option<u16>,
) -> Result<Option<u16>, Failure> {
    let resource = config.get::<ServiceResource>(name);
    let Some(mut resource) = resource.filter(|it| it.run.image.is_some()) else {
        return Ok(None);
    };
    let mut settings = resource.spec(config, Binding::Cluster, name)?.settings;
    let served = settings.served_port();
    let Some(port) = port.or(served).or_else(|| settings.guess_http_port()) else {
        return Err(format!("cannot tell the HTTP port of {name}; add --port PORT").into());
    };
    if served != Some(port) {
        settings.set_http_port(port);
        resource
            .run
            .options
            .merge(&RunOptions::new(&settings)?.options);
        config.put(name, &resource);
    }
    Ok(Some(port))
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
