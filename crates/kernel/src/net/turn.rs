//! The network's turn in a tick, and its entry in the roster.

use super::network::{Network, Setup};
use super::ports::Ports;
use crate::subsystem::{Around, Entry, Machine, Saved, Subsystem};
use alloc::boxed::Box;
use rayos_base::log::Level;
use rayos_base::measurement::Visit;
use rayos_base::membership::CLUSTER_PREFIX;
use rayos_base::metric::Usage;
use rayos_base::network_port::NetworkPort;
use rayos_base::time::Instant;
use rayos_socket::address::Prefix;

/// The part that buffers of TCP connections get of the memory beyond what a small machine
/// needs for the rest: a quarter of the heap, and less in a small machine.
const MEMORY_OVER_BUFFERS: u64 = 32;
const MEMORY_FOR_OTHERS: u64 = 32 << 20;
const BUFFER_BYTES_LEAST: u64 = 512 << 10;
const BUFFER_BYTES_MOST: u64 = 32 << 20;

pub const ENTRY: Entry = Entry {
    commands: super::commands::ROWS,
    limits: &[
        super::fabric::OWN,
        super::stations::OWN,
        super::tls::OWN,
        rayos_http::quic::OWN,
        rayos_http::http3::OWN,
    ],
    ..Entry::of(|around| {
        let mut network = Box::new(Network::new(setup(around)));
        if let Some(name) = &around.boot().config.name {
            network.host_name = name.clone();
        }
        network
    })
};

/// What the configuration, the memory and the entropy of a machine make of its network.
fn setup(around: &mut Around) -> Setup {
    let memory_bytes = around.memory().total_bytes;
    let share = memory_bytes.saturating_sub(MEMORY_FOR_OTHERS) / MEMORY_OVER_BUFFERS;
    let secret = around.seed();
    let config = &around.boot().config;
    Setup {
        secret,
        memory_bytes,
        tcp_buffer_bytes: share.clamp(BUFFER_BYTES_LEAST, BUFFER_BYTES_MOST) as usize,
        address: config.ip,
        gateway: config.gateway,
        lan: config
            .cluster
            .address()
            .map(|own| Prefix::new(own.into(), CLUSTER_PREFIX)),
        services: config.services,
    }
}

impl Ports for Box<dyn Machine> {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        (**self).port(index)
    }
}

impl Subsystem for Network {
    fn receive(&mut self, around: &mut Around) {
        Network::receive(
            self,
            around.now(),
            &mut around.machine,
            &mut around.handlers,
        );
    }

    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        self.tls.spare_bytes = around.spare_bytes();
        // Above TCP, a client can be accepted after any step of its handshake.
        if self.tcp.take_newcomer()
            || self.tls.next_deadline().is_some()
            || self.quic.http3.quic.next_deadline().is_some()
        {
            around.wake_all();
        }
        Network::step(self, now, &mut around.machine, &mut around.handlers);
        self.step_quic(around);
        self.step_mdns(around);
        self.step_fabric(around);
        let guard = &mut self.stack.firewall.guard;
        around.evidence.take_from(&mut guard.evidence);
        if let Some(conflict) = self.take_conflict() {
            around.note(Level::Warn, "net", format_args!("{conflict}"));
        }
    }

    fn send(&mut self, around: &mut Around) {
        let now = around.now();
        self.tls.start_jobs(&mut self.tcp, around);
        self.send_quic(around);
        self.transmit(now, &mut around.machine, &mut around.handlers);
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        Network::next_deadline(self)
    }

    fn save(&self, saved: &mut Saved) {
        self.save_fabric(saved);
        self.save_rules(saved);
    }

    fn restore(&mut self, around: &mut Around, saved: &Saved) {
        self.restore_fabric(around, saved);
        self.restore_rules(around, saved);
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        Network::visit_usages(self, visit);
        self.tls.visit_usages(visit);
        self.quic.http3.quic.visit_usages(visit);
        self.visit_fabric_usages(visit);
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        Network::visit_measurements(self, visit);
        self.tls.counters.visit(&[], visit);
        self.quic.http3.counters.visit(&[], visit);
        self.quic.http3.quic.shared.counters.visit(&[], visit);
        if let Some(responder) = self.mdns.responder() {
            responder.counters.visit(&[], visit);
        }
        if let Some(fabric) = &self.fabric {
            fabric.visit_measurements(visit);
        }
    }
}
