//! The mesh's turn in a tick, and its entry in the roster.

use super::{Gateway, INSTANCES_MAX, MESH_PORT, MESH_TLS_PORT, ROUTES_MAX, SERVICES_MAX};
use crate::base::fixed::Text;
use crate::base::log::Level;
use crate::base::measurement::Visit;
use crate::base::metric::Usage;
use crate::base::time::{Duration, Instant};
use crate::cluster::database::Database;
use crate::mesh::group::Group;
use crate::mesh::overview::Groups;
use crate::net::directory::Listings;
use crate::net::http2::HTTP2_STREAMS_MAX;
use crate::net::network::Network;
use crate::net::tls::{Alpn, TlsPort};
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

pub const ENTRY: Entry = Entry {
    commands: &[super::commands::ROWS],
    limits: &[super::OWN, crate::net::http2::OWN],
    ..Entry::of(|around| Box::new(Gateway::new(around.memory().heap_bytes as usize)))
};

/// Connections that say nothing are kept for so long.
const IDLE_TIME: Duration = Duration::from_secs(60);

impl Gateway {
    fn is_unused(&self) -> bool {
        let has_http2 = self.http2.next_deadline().is_some();
        !self.is_open && self.sessions.len() == 0 && self.idle.len() == 0 && !has_http2
    }

    /// Learns what has changed in the store. While that cannot be read, all stays as it was.
    fn learn(&mut self, around: &Around) {
        let Some((version, hash)) = around.get::<Database>().table(super::TABLE) else {
            return;
        };
        let directory = &around.get::<Network>().directory;
        let version = (version, directory.version());
        if version == self.version {
            return;
        }
        self.version = version;
        let fields = hash.into_iter().flat_map(|hash| hash.iter());
        let texts = fields.filter_map(|(name, value)| {
            let name = core::str::from_utf8(name).ok()?;
            Some((name, core::str::from_utf8(value).ok()?))
        });
        self.registry.region = around.boot().config.cluster.region.clone();
        let listed = fields_of(directory.listings());
        let listed = listed
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        self.registry.learn(texts.chain(listed));
    }

    /// Takes requests as soon as there is a service for them.
    fn maybe_open(&mut self, around: &mut Around) {
        let is_wanted = !self.registry.services.is_empty();
        if is_wanted == self.is_open {
            return;
        }
        self.is_open = is_wanted;
        match is_wanted {
            true => self.names.open(around),
            false => self.names.close(around),
        }
        let network = around.get_mut::<Network>();
        if !is_wanted {
            return network.close_service(&mut self.ports, MESH_PORT);
        }
        let plain = network.open_service(&mut self.ports, MESH_PORT, IDLE_TIME);
        let opened = plain.map_err(|why| (MESH_PORT, why)).and_then(|()| {
            let tls = network.open_tls(MESH_TLS_PORT, TlsPort::Beside(MESH_PORT, Alpn::Http));
            let tls =
                tls.and_then(|()| network.open_http3(MESH_TLS_PORT, MESH_PORT, HTTP2_STREAMS_MAX));
            tls.map_err(|why| (MESH_TLS_PORT, why))
        });
        if let Err((port, why)) = opened {
            around.note(Level::Error, "mesh", format_args!("port {port}: {why}"));
        }
    }

    fn tell(&mut self, around: &Around) {
        let now = around.now();
        let mut has_news = false;
        for service in &mut self.registry.services {
            let name = &service.name;
            service.group.take_news(&mut |backend| {
                has_news = true;
                backend.tell(now, ("mesh", name), around);
            });
        }
        if has_news {
            // Whoever waits for an instance that has died may try another.
            self.sessions.wake_all();
        }
    }
}

/// Servers that have registered themselves, as the store would have them.
fn fields_of(listings: &Listings) -> Vec<(String, String)> {
    let mut fields = Vec::new();
    for (name, servers) in listings {
        fields.push((format!("service {name}"), String::new()));
        for (address, region) in servers {
            let options = region.as_ref().map(|region| format!("--region {region}"));
            fields.push((
                format!("instance {name} {address}"),
                options.unwrap_or_default(),
            ));
        }
    }
    fields
}

impl Groups for Gateway {
    fn groups(&self) -> impl Iterator<Item = (&str, &Group)> {
        self.registry
            .services
            .iter()
            .map(|it| (it.name.as_str(), &it.group))
    }
}

impl Subsystem for Gateway {
    fn step(&mut self, around: &mut Around) {
        self.learn(around);
        self.maybe_open(around);
        if self.is_unused() {
            return;
        }
        let now = around.now();
        self.http2.set_spare_bytes(around.spare_bytes());
        around.with(|network: &mut Network, around| {
            self.names.step(&self.registry, network, around);
            let outside = (&mut around.machine as _, &mut *around.handlers);
            let ports = self.ports.clone();
            network.with_sockets(now, outside, &ports, |streams, _| {
                Gateway::step(self, now, streams);
            });
        });
        self.tell(around);
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        Gateway::next_deadline(self)
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.is_unused()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.heads.usage());
        visit(&self.registry.copies.usage());
        let services = &self.registry.services;
        let instances: usize = services.iter().map(|it| it.group.backends().len()).sum();
        for (name, most, used) in [
            ("SERVICES_MAX", SERVICES_MAX, services.len()),
            ("INSTANCES_MAX", INSTANCES_MAX, instances),
            ("ROUTES_MAX", ROUTES_MAX, self.registry.routes.len()),
        ] {
            visit(&Usage::of(name, most).used(used as u64));
        }
        visit(&self.http2.usage());
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        if self.is_open {
            self.names.counters.visit(&[], visit);
        }
        self.http2.counters().visit(&[], visit);
        for service in &self.registry.services {
            let name = service.name.as_str();
            service.counters.visit(&[("service", name)], visit);
            let addresses: Vec<_> = service
                .group
                .backends()
                .iter()
                .map(|it| Text::<64>::format(format_args!("{}", it.address)))
                .collect();
            for (backend, address) in service.group.backends().iter().zip(&addresses) {
                let labels = [("service", name), ("backend", address.as_str())];
                backend.counters.visit(&labels, visit);
            }
        }
    }
}
