//! Chooses the ports at which the services of a Compose file are published.
//!
//! Ports 80 and 443 are never handed over: an application with the dashboard's origin could read its tokens.
//! A substitute may also be the source port of an outgoing connection. TCP and NAT tell them apart by the remote end.

use super::ports::reserved_for;
use crate::workloads::containers::compose::ComposeProject;
use crate::workloads::containers::service::{all_containers, all_services};
use crate::workloads::containers::{ContainerSettings, ProjectName};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_compose::ComposeErrors;
use rayos_config::Configuration;
use rayos_http::virtual_hosts::is_web_port;
use rayos_proxy::resources::BalancerResource;
use rayos_workloads::PUBLISHED_PORTS_MAX;
use rayos_workloads::state::Binding;

const SUBSTITUTE_OFFSET: u16 = 30_000;

/// Replaces the TCP ports that nodes need or that the file leaves open, and reports those that are in use.
pub(super) fn choose_ports(
    config: &Configuration,
    binding: Binding,
    project: &mut ComposeProject,
    errors: &mut ComposeErrors,
) {
    let is_scheduled = project.binding(binding) == Binding::Cluster;
    let mut table = PortTable::new(config, &project.name);
    let mut open = Vec::new();
    for (service_index, service) in project.services.iter().enumerate() {
        for (index, (port, origin)) in service
            .settings
            .ports
            .iter()
            .zip(&service.port_origins)
            .enumerate()
        {
            if origin.is_any || reserved_for(*port).is_some() {
                open.push((service_index, index, origin.line));
                continue;
            }
            let other = table
                .users
                .insert(*port, format!("service {}", service.settings.name));
            // A bound service may have the port of a container that is stopped, or on another node.
            if is_scheduled && let Some(other) = other {
                errors.add(
                    origin.line,
                    format!("{other} has port {port}; publish another"),
                );
            }
        }
    }
    if let Some(&(.., line)) = open.get(PUBLISHED_PORTS_MAX) {
        return errors.add(
            line,
            format!("too many published ports (at most {PUBLISHED_PORTS_MAX})"),
        );
    }
    for (service_index, index, line) in open {
        let settings = &mut project.services[service_index].settings;
        let Some(port) = errors.check(line, table.choose(settings, index).ok_or("no port is free"))
        else {
            continue;
        };
        table
            .users
            .insert(port, format!("service {}", settings.name));
        let wanted = core::mem::replace(&mut settings.ports[index], port);
        let name = &settings.name;
        if port != wanted {
            let user = reserved_for(wanted).unwrap_or("others");
            project.notes.push(format!(
                "{name} is published at port {port}, because {wanted} is kept for {user}"
            ));
        }
        let advice = format!("to reach {name} at ports 80 and 443, run: mesh serve HOST {name}");
        if is_scheduled && is_web_port(wanted) && !project.notes.contains(&advice) {
            project.notes.push(advice);
        }
    }
}

#[derive(Default)]
struct PortTable {
    users: SortedMap<u16, String>,
    /// The services that the file replaces.
    earlier: Vec<ContainerSettings>,
}

impl PortTable {
    fn new(config: &Configuration, project: &ProjectName) -> Self {
        let mut table = Self::default();
        for (name, balancer) in config.all::<BalancerResource>().filter(|(_, it)| !it.udp) {
            table
                .users
                .insert(balancer.port.get(), format!("load balancer {name}"));
        }
        for service in all_services(config).chain(all_containers(config)) {
            if service.project.as_ref() == Some(project) {
                table.earlier.push(service);
                continue;
            }
            for &port in &service.ports {
                table
                    .users
                    .insert(port, format!("service {}", service.name));
            }
        }
        table
    }

    /// A service keeps its port when the file is applied again.
    fn choose(&self, settings: &ContainerSettings, index: usize) -> Option<u16> {
        let wanted = settings.ports[index];
        let substitute = SUBSTITUTE_OFFSET + wanted % SUBSTITUTE_OFFSET;
        let is_free = |port: &u16| reserved_for(*port).is_none() && !self.users.contains_key(port);
        if let Some(port) = self.earlier_port(settings, index)
            && (port == wanted || port >= substitute)
            && is_free(&port)
        {
            return Some(port);
        }
        let candidates = [wanted].into_iter().chain(substitute..=u16::MAX);
        candidates
            .filter(is_free)
            .find(|port| self.earlier.iter().all(|it| !it.ports.contains(port)))
    }

    fn earlier_port(&self, settings: &ContainerSettings, index: usize) -> Option<u16> {
        let old = self.earlier.iter().find(|it| it.name == settings.name)?;
        let inner = settings.inner_ports.get(index)?;
        let position = old.inner_ports.iter().position(|it| it == inner)?;
        old.ports.get(position).copied()
    }
}
