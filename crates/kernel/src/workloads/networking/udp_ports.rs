//! Which UDP ports services may publish.

use super::ports::{conflict, port_holders, reserved_error, user_name};
use crate::cmdline::values::TestService;
use crate::workloads::containers::service::ServiceResource;
use alloc::format;
use alloc::string::String;
use rayos_base::sorted::SortedMap;
use rayos_config::{Claim, Configuration, ResourceError};
use rayos_fabric::containers::TUNNEL_PORT;
use rayos_http::virtual_hosts::HTTPS_PORT;
use rayos_planner::PUBLISHED_PORTS_MAX;
use rayos_planner::state::Binding;
use rayos_proxy::gateway::MESH_TLS_PORT;
use rayos_proxy::resources::BalancerResource;
use rayos_transport::CLUSTER_PORT;

/// Returns what a node needs this UDP port for. Port 53 is not reserved, so that a service may replace the cluster's
/// name server.
pub(crate) fn reserved_for(port: u16) -> Option<&'static str> {
    match port {
        68 => Some("DHCP"),
        HTTPS_PORT | MESH_TLS_PORT => Some("HTTP/3"),
        4789 | 7078 => Some("virtual networks"),
        5353 => Some("mDNS"),
        CLUSTER_PORT | TUNNEL_PORT => Some("the cluster"),
        _ if TestService::ALL.iter().any(|it| it.port() == port) => Some("net services"),
        _ => None,
    }
}

/// Checks that no service publishes a UDP port that is reserved or already in use. `config` is the configuration as one
/// node sees it.
pub(crate) fn check(config: &Configuration) -> Result<(), ResourceError> {
    let mut users = SortedMap::<u16, Option<String>>::new();
    for (name, balancer) in config.all::<BalancerResource>().filter(|(_, it)| it.udp) {
        users.insert(balancer.port.get(), Some(format!("load balancer {name}")));
    }
    let mut count = 0;
    for binding in [Binding::Cluster, Binding::Node] {
        for service in port_holders(config, binding) {
            let name = service.name.as_str();
            for port in service.spec.network.udp_ports().map(|it| it.node) {
                count += 1;
                let text = format!("{port}/udp");
                let reserved = reserved_for(port).and_then(|purpose| match binding {
                    Binding::Cluster => reserved_error(config, &service, &text, purpose),
                    Binding::Node => Some(format!(
                        "port {text} is reserved for {purpose}; publish another"
                    )),
                });
                let why = if let Some(why) = reserved {
                    why
                } else if let Some(user) = users.insert(port, user_name(&service)) {
                    conflict(user, &service, &text)
                } else if count > PUBLISHED_PORTS_MAX {
                    format!("too many published UDP ports (at most {PUBLISHED_PORTS_MAX} in all)")
                } else {
                    continue;
                };
                let key = ServiceResource::key(config, binding, name);
                return Err(ResourceError::new(key, why).at("network").at("port"));
            }
        }
    }
    Ok(())
}

/// Returns how much a service with `count` published UDP ports counts towards `PUBLISHED_PORTS_MAX`, or `None` if
/// `count` is 0.
pub(crate) fn claim(count: usize) -> Option<Claim> {
    (count > 0).then(|| Claim::new("published UDP ports", PUBLISHED_PORTS_MAX, count))
}
