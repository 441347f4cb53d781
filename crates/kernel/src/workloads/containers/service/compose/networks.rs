//! Translates a service's networks, its names in them, and its UDP ports.

use super::ServiceTranslator;
use crate::workloads::containers::project::abbreviate;
use crate::workloads::name::NAME_BYTES_MAX;
use alloc::format;
use alloc::string::String;
use rayos_compose::model::{DEFAULT_NETWORK, Located, Service};

impl ServiceTranslator<'_> {
    pub(super) fn set_networks(&mut self, service: &Service) {
        let all = &self.project.services;
        let is_owner = |it: &&Service| service.network_owner() == Some(it.name.as_str());
        let owner = all.iter().find(is_owner).unwrap_or(service);
        if all
            .iter()
            .any(|it| it.network_owner() == Some(owner.name.as_str()))
        {
            let named = owner.other.get("pod").and_then(|it| it.value.first());
            self.settings.pod = self.qualify(service.line, named.unwrap_or(&owner.name));
        }

        if let Some(mode) = &service.network_mode
            && owner.network_owner().is_some()
        {
            self.errors.add(
                mode.line,
                "network_mode must name a service that has its own network",
            );
        }

        self.settings.is_internal = owner.is_internal(&self.project.networks);
        if owner.has_no_network() {
            self.join(service.line, &format!("{}.none", owner.name));
        }
        for (short, Located { line, .. }) in &owner.networks {
            let declared = self.project.networks.get(short);
            if let Some(name) = declared.and_then(|it| it.value.name.as_ref()) {
                self.set(*line, "--network", name);
            } else if short != DEFAULT_NETWORK || owner.networks.len() > 1 {
                self.join(*line, short);
            }
        }

        self.set_names(service);
    }

    fn join(&mut self, line: usize, network: &str) {
        let name = abbreviate(network, NAME_BYTES_MAX);
        self.set(
            line,
            "--project-network",
            name.as_deref().unwrap_or(network),
        );
    }

    fn set_names(&mut self, service: &Service) {
        for Located { line, value } in service.container_name.iter().chain(&service.hostname) {
            self.add_alias(*line, service, value);
        }
        for Located { line, value } in service.networks.values() {
            for alias in &value.aliases {
                self.add_alias(*line, service, alias);
            }
            for address in &value.addresses {
                self.set(*line, "--ip", address);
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
        let is_same = |name: &String| name.eq_ignore_ascii_case(alias);
        if !is_same(&service.name) && !self.settings.aliases.iter().any(is_same) {
            self.set(line, "--network-alias", alias);
        }
    }

    pub(super) fn set_udp_ports(&mut self, service: &Service) {
        for Located { line, value: port } in service.ports.iter().filter(|it| it.value.is_udp) {
            let published = port
                .published
                .as_ref()
                .map_or(port.target, |it| *it.start());
            let is_repeated = self.settings.udp_ports.contains(&(published, port.target));
            if !is_repeated {
                self.set(*line, "--port", format!("{published}:{}/udp", port.target));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::workloads::containers::service::compose::parse;
    use alloc::string::ToString;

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
        assert_eq!(dns.udp_ports, [(53, 53), (54, 54)]);
        assert_eq!(dns.listening_ports().count(), 0);
        assert_eq!(dns.aliases, ["hole", "a.b", "resolver"]);
        assert_eq!(dns.addresses[0].to_string(), "172.20.0.2");
        assert_eq!(
            [dns, db, side, off].map(|it| it.is_internal),
            [false, true, true, true]
        );
        assert!(side.shares_with(db));
        let [dns, off] = [dns, off].map(|it| it.peer_scope().unwrap());
        assert!(!off.is_peer_of(&dns));
    }
}
