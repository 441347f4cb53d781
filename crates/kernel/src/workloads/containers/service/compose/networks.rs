//! Translates a service's ports, its networks, and its names in them.

use super::{PortOrigin, ServiceTranslator};
use crate::workloads::name::{NAME_BYTES_MAX, Name};
use alloc::format;
use alloc::string::String;
use rayos_base::sorted::SortedSet;
use rayos_compose::model::{DEFAULT_NETWORK, Located, Service};
use rayos_service::network::{ALIASES_MAX, Destination, HostEntry, PublishedPort};
use rayos_service::project::abbreviate;

impl ServiceTranslator<'_> {
    pub(super) fn set_ports(&mut self, service: &Service) {
        // A file may name a port once for IPv4 and once for IPv6. A short range stands for many ports, so the repeated
        // ones are found with sets.
        let mut published = SortedSet::new();
        for is_udp in [false, true] {
            for Located { line, value } in
                service.ports.iter().filter(|it| it.value.is_udp == is_udp)
            {
                let container = value.target;
                let node = value.published.as_ref().map_or(container, |it| *it.start());
                if !published.insert((is_udp, node, container)) {
                    continue;
                }

                let port = PublishedPort {
                    node,
                    container,
                    is_udp,
                };
                self.spec_at(*line, "port").network.ports.push(port);
                self.port_origins.push(PortOrigin {
                    line: *line,
                    is_any: value.published.is_none(),
                });
            }
        }

        let tcp_ports = self.settings.spec.network.tcp_ports();
        let mut listening = SortedSet::from_iter(tcp_ports.map(|it| it.container));
        for Located { line, value } in &service.expose {
            if !value.is_udp && listening.insert(value.target) {
                let network = &mut self.spec_at(*line, "expose").network;
                network.exposed.push(value.target);
            }
        }
    }

    pub(super) fn set_networks(&mut self, service: &Service) {
        let all = &self.project.services;
        let is_owner = |it: &&Service| service.network_owner() == Some(it.name.as_str());
        let owner = all.iter().find(is_owner).unwrap_or(service);
        if all
            .iter()
            .any(|it| it.network_owner() == Some(owner.name.as_str()))
        {
            let named = owner.other.get("pod").and_then(|it| it.value.first());
            self.settings.spec.placement.pod =
                self.qualify(service.line, named.unwrap_or(&owner.name));
        }

        if let Some(mode) = &service.network_mode
            && owner.network_owner().is_some()
        {
            self.errors.add(
                mode.line,
                "network_mode must name a service that has its own network",
            );
        }

        self.settings.spec.network.is_internal = owner.is_internal(&self.project.networks);
        if owner.has_no_network() {
            self.join(service.line, &format!("{}.none", owner.name));
        }
        for (short, Located { line, .. }) in &owner.networks {
            let declared = self.project.networks.get(short);
            if let Some(name) = declared.and_then(|it| it.value.name.as_ref()) {
                self.attach(*line, name);
            } else if short != DEFAULT_NETWORK || owner.networks.len() > 1 {
                self.join(*line, short);
            }
        }

        self.set_names(service);
        self.set_extra_hosts(service);
    }

    /// Attaches the service to a virtual network of the fabric. A service can be attached to only one.
    fn attach(&mut self, line: usize, network: &str) {
        if self.settings.spec.network.virtual_network.is_some() {
            return self.refuse(line, "network", network);
        }
        self.settings.spec.network.virtual_network =
            self.parse_text::<Name>(line, "network", network);
    }

    fn join(&mut self, line: usize, network: &str) {
        let Some(name) = abbreviate(network, NAME_BYTES_MAX) else {
            return self.refuse(line, "project-network", network);
        };
        let spec = self.spec_at(line, "project-network");
        spec.network.project_networks.push(name);
    }

    fn set_names(&mut self, service: &Service) {
        self.set_texts("hostname", service.hostname.as_slice(), |it, name| {
            it.network.hostname = Some(name)
        });
        for Located { line, value } in service.container_name.iter().chain(&service.hostname) {
            self.add_alias(*line, service, value);
        }
        for Located { line, value } in service.networks.values() {
            for alias in &value.aliases {
                self.add_alias(*line, service, alias);
            }
            for address in &value.addresses {
                self.set(*line, "ip", &|it| it.network.addresses.push(*address));
            }
        }
        for Located { line, value } in self.project.services.iter().flat_map(|it| &it.links) {
            if let Some((target, alias)) = value.split_once(':')
                && target == service.name
            {
                self.add_alias(*line, service, alias);
            }
        }
    }

    fn add_alias(&mut self, line: usize, service: &Service, alias: &str) {
        let aliases = &self.settings.spec.network.aliases;
        // One alias too many is enough for the validator's error, and more would make the search below slow.
        if aliases.len() > ALIASES_MAX {
            return;
        }

        let is_same = |name: &String| name.eq_ignore_ascii_case(alias);
        if !is_same(&service.name) && !aliases.iter().any(is_same) {
            self.set(line, "network-alias", &|it| {
                it.network.aliases.push(alias.to_ascii_lowercase())
            });
        }
    }

    fn set_extra_hosts(&mut self, service: &Service) {
        for (name, Located { line, value }) in &service.extra_hosts {
            for text in value {
                let Ok(address) = text.parse() else {
                    self.refuse(*line, "add-host", &format!("{name}:{text}"));
                    continue;
                };
                let entry = HostEntry {
                    name: name.clone(),
                    address,
                };
                self.set(*line, "add-host", &|it| {
                    it.network.extra_hosts.push(entry.clone())
                });
            }
        }
    }

    /// Allows connections to `HOST:PORT`. A host that is a service of the project gets its full name.
    pub(super) fn add_destination(&mut self, line: usize, text: &str) -> Option<()> {
        let mut destination: Destination = self.parse_text(line, "connect", text)?;
        let mut services = self.project.services.iter();
        if services.any(|it| it.name.eq_ignore_ascii_case(&destination.host)) {
            destination.host = self.qualify(line, &destination.host)?.as_str().into();
        }

        let network = &mut self.spec_at(line, "connect").network;
        network.destinations.push(destination);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use crate::workloads::containers::service::compose::parse;
    use alloc::string::ToString;
    use alloc::vec::Vec;

    #[test]
    fn names_addresses_and_modes_become_settings() {
        let file = "services:
  dns:
    image: a
    container_name: Hole
    ports: ['53-54:53-54/udp', '443:443/udp']
    expose: [67/udp]
    networks: {default: {aliases: [dns, a.b], ipv4_address: 172.20.0.2}}
  db: {image: a, networks: [back], links: ['dns:resolver']}
  side: {image: a, network_mode: 'service:db'}
  off: {image: a, network_mode: none}
networks: {back: {internal: true}, default: {ipam: {config: [{subnet: 172.20.0.0/24}]}}}";

        let project = parse("p.yml", file, |_| None).unwrap();
        assert!(project.notes[0].contains("443/udp"));

        let services = project.services;
        let [dns, db, side, off] = [0, 1, 2, 3].map(|it| &services[it].settings);
        let network = &dns.spec.network;
        let ports = Vec::from_iter(network.ports.iter().map(ToString::to_string));
        assert_eq!(ports, ["53/udp", "54/udp"]);
        assert_eq!(dns.listening_ports().count(), 0);
        assert_eq!(network.aliases, ["hole", "a.b", "resolver"]);
        assert_eq!(network.addresses[0].to_string(), "172.20.0.2");
        assert_eq!(
            [dns, db, side, off].map(|it| it.spec.network.is_internal),
            [false, true, true, true]
        );
        assert!(side.shares_with(db));
        let [dns, off] = [dns, off].map(|it| it.peer_scope().unwrap());
        assert!(!off.is_peer_of(&dns));
    }
}
