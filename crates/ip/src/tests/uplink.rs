//! The choice of the uplink on a machine with two NICs.

use super::{AdmitAll, EmptyPool, OWN_IP, PEER_IP, TestPort, from_peer, udp};
use crate::interface::{AddressConfig, AddressSource, NicLinks};
use crate::nics::Nics;
use crate::stack::Stack;
use crate::uplink::UplinkChoice;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::network_port::{NetworkPort, Offload};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::{CLIENT_PORT, DhcpErrorCounts, DhcpMessage, DhcpMessageType, SERVER_PORT};
use rayos_firewall::FlowLimits;
use rayos_socket::address::Prefix;
use rayos_socket::packet::protocol;
use rayos_tcp::Tcp;
use std::boxed::Box;
use std::vec::Vec;

const LEASE_SECONDS: u32 = 600;
/// The Ethernet, IP and UDP headers.
const HEADERS_BYTES: usize = 42;
const FIXED: AddressSource = AddressSource::Fixed {
    address: Ipv4Addr::from_octets(OWN_IP),
    prefix: 24,
};

/// What a port is connected to.
#[derive(Clone, Copy, PartialEq)]
enum Cable {
    NoCard,
    Unplugged,
    /// A link on which nothing answers.
    Silent,
    /// A link with a DHCP server.
    Served,
    /// A link to another subnet, with its own DHCP server.
    Elsewhere,
}
use Cable::*;

struct Ports {
    cards: [TestPort; 2],
    cables: [Cable; 2],
}

impl Nics for Ports {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        let card = self.cards.get_mut(index)?;
        card.facts.is_link_up = self.cables[index] != Unplugged;
        (self.cables[index] != NoCard).then_some(card as &mut dyn NetworkPort)
    }
}

struct Pc {
    stack: Box<Stack>,
    tcp: Box<Tcp>,
    links: NicLinks,
    ports: Ports,
    now: Instant,
    /// How often the uplink has changed.
    changes: usize,
}

const fn mac(port: usize) -> [u8; 6] {
    [2, 0, 0, 0, 0, port as u8]
}

/// Returns the server's answer to a frame, if that is a request.
fn answer(frame: &[u8], cable: Cable) -> Option<Vec<u8>> {
    let errors = &mut DhcpErrorCounts::default();
    let request = DhcpMessage::parse(frame.get(HEADERS_BYTES..)?, errors).ok()?;
    let kind = match request.kind {
        DhcpMessageType::Discover => DhcpMessageType::Offer,
        DhcpMessageType::Request => DhcpMessageType::Ack,
        _ => return None,
    };

    let client = request.hardware_address;
    let mut reply = DhcpMessage::new(kind, request.transaction, client);
    reply.your_address = Ipv4Addr::new(10, 0, u8::from(cable == Elsewhere), 100 + client[5]);
    reply.parameters.subnet_mask = Some(Ipv4Addr::new(255, 255, 255, 0));
    reply.server = Some(PEER_IP.into());
    reply.lease_seconds = Some(LEASE_SECONDS);
    reply.parameters.routers.push(PEER_IP.into()).unwrap();
    let mut bytes = [0; 600];
    let length = reply.emit(&mut bytes).unwrap();

    let datagram = udp(SERVER_PORT, CLIENT_PORT, &bytes[..length]);
    let mut frame = from_peer(protocol::UDP, &datagram);
    frame[..6].copy_from_slice(&client);
    Some(frame)
}

impl Pc {
    fn boot(cables: [Cable; 2]) -> Self {
        Self::boot_with(cables, |_| {})
    }

    fn boot_with(cables: [Cable; 2], change: impl FnOnce(&mut AddressConfig)) -> Self {
        let mut config = AddressConfig {
            uplink: UplinkChoice::Auto,
            address: AddressSource::Dhcp,
            gateway: Some(PEER_IP.into()),
            lan: None,
        };
        change(&mut config);
        let cards = core::array::from_fn(|port| {
            let mut card = TestPort::new();
            card.facts.name = ["eth0", "eth1"][port];
            card.facts.hardware_address = mac(port);
            card
        });

        let mut pc = Self {
            stack: Box::new(Stack::new(7, FlowLimits::MIN, Box::new(EmptyPool))),
            tcp: Box::new(Tcp::new([7; 16], 1 << 20)),
            links: NicLinks::new(config),
            ports: Ports { cards, cables },
            now: Instant::ZERO,
            changes: 0,
        };
        pc.run(cables, 7);
        pc
    }

    /// Connects the cables, and ticks whenever a frame arrives or the stack asks for it.
    fn run(&mut self, cables: [Cable; 2], seconds: u32) {
        self.ports.cables = cables;
        let end = self.now + Duration::from_secs(seconds.into());
        while self.now < end {
            self.tick();
            let has_frames = self.ports.cards.iter().any(|it| !it.incoming.is_empty());
            if !has_frames {
                self.now = self
                    .stack
                    .next_deadline()
                    .unwrap_or(end)
                    .clamp(self.now, end);
            }
            self.now = self.now + Duration::from_micros(10);
        }
    }

    fn tick(&mut self) {
        let admission = &mut AdmitAll;
        let mut rx = self
            .stack
            .rx(&mut self.tcp, self.now, &mut self.ports, admission);
        self.links.poll(&mut rx);
        rx.receive_from_nics();
        rx.step();
        self.changes += usize::from(self.stack.take_unlogged_uplink().is_some());

        for (card, cable) in self.ports.cards.iter_mut().zip(self.ports.cables) {
            let sent = card
                .sent
                .drain(..)
                .filter(|_| matches!(cable, Served | Elsewhere));
            card.incoming
                .extend(sent.filter_map(|(frame, _)| answer(&frame, cable)));
        }
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.stack.addresses().collect()
    }

    /// Asserts that `port` is the uplink and leads to the router, and that the node has only the address 10.0.0.`host`.
    #[track_caller]
    fn assert_uplink(&self, port: usize, host: u8) {
        assert_eq!(self.stack.uplink_port(), Some(port));
        assert_eq!(self.addresses(), [IpAddr::from([10, 0, 0, host])]);
        let routes = Vec::from_iter(self.stack.routes());
        assert!(
            routes
                .iter()
                .all(|it| self.stack.is_on_uplink(it.interface))
        );
        assert!(routes.iter().any(|it| it.gateway == Some(PEER_IP.into())));
    }
}

#[test]
fn the_second_port_gets_the_lease_if_the_first_has_no_cable_or_passes_no_frames() {
    for first in [Unplugged, Silent] {
        let mut pc = Pc::boot([first, Served]);
        pc.assert_uplink(1, 101);
        pc.run([first, Served], 3 * LEASE_SECONDS);
        pc.assert_uplink(1, 101);
        assert_eq!(pc.changes, 1);
    }
}

#[test]
fn an_adapter_that_is_plugged_in_later_replaces_a_dead_card() {
    let mut pc = Pc::boot([Silent, NoCard]);
    pc.run([Silent, NoCard], 100);
    pc.run([Silent, Served], 7);
    pc.assert_uplink(1, 101);

    // The dead card is no better when the lease runs out.
    pc.run([Silent, Silent], 2 * LEASE_SECONDS);
    assert_eq!(pc.changes, 1);
}

#[test]
fn the_uplink_follows_the_cable_with_its_tenants_and_virtual_machines() {
    const VM: [u8; 6] = [2, 0, 0, 0, 1, 0];
    let mut pc = Pc::boot([Served, Unplugged]);
    pc.run([Unplugged, Unplugged], 3);
    pc.stack.vm_nics.attach_to_uplink(0, VM).unwrap();
    let admission = &mut AdmitAll;
    let mut rx = pc.stack.rx(&mut pc.tcp, pc.now, &mut pc.ports, admission);
    let tenant = Tenant::new(1).unwrap();
    pc.links.add_tenant_interface(&mut rx, 0, tenant).unwrap();

    pc.run([Unplugged, Served], 7);
    assert_eq!(pc.addresses(), [IpAddr::from([10, 0, 0, 101])]);
    assert!(pc.stack.interfaces.find("eth1t1").is_some());
    let frame = super::ethernet(VM, mac(9), 0x88b5, &[0; 50]);
    assert!(pc.stack.vm_nics.deliver(1, &frame, Offload::None));

    pc.run([Served, Unplugged], 7);
    assert_eq!(pc.addresses(), [IpAddr::from([10, 0, 0, 100])]);
}

#[test]
fn with_two_cables_the_first_port_is_chosen_whenever_the_server_starts() {
    for late in 0..70 {
        let mut pc = Pc::boot([Silent, Silent]);
        pc.run([Silent, Silent], late);
        pc.run([Served, Served], 80);
        pc.assert_uplink(0, 100);
        assert_eq!(
            (pc.changes, pc.stack.dhcp.views().count()),
            (0, 1),
            "{late}"
        );
    }
}

#[test]
fn a_node_with_a_lease_keeps_its_uplink_through_outages() {
    let mut pc = Pc::boot([Served, Served]);
    let outages = [
        // The first port's switch or server fails, while the second port has a server.
        ([Unplugged, Served], 100),
        ([Silent, Served], 100),
        // A switch for both ports restarts, and the second link is faster.
        ([Unplugged, Unplugged], 100),
        ([Unplugged, Served], 4),
        ([Served, Served], 100),
    ];
    for (cables, seconds) in outages {
        pc.run(cables, seconds);
        pc.assert_uplink(0, 100);
    }
    assert_eq!(pc.changes, 0);
}

#[test]
fn an_expired_lease_stays_in_use_until_another_port_gets_a_lease() {
    let mut pc = Pc::boot([Served, Silent]);
    pc.run([Silent, Silent], 2 * LEASE_SECONDS);
    pc.assert_uplink(0, 100);

    pc.run([Silent, Served], 80);
    pc.assert_uplink(1, 101);
}

#[test]
fn a_server_on_another_port_does_not_take_an_uplink_that_works() {
    let mut pc = Pc::boot([Unplugged, Served]);
    pc.run([Elsewhere, Served], 2 * LEASE_SECONDS);
    pc.assert_uplink(1, 101);
    assert_eq!(pc.changes, 1);
}

#[test]
fn a_node_waits_for_its_switch_and_comes_home_from_another_subnet() {
    let mut pc = Pc::boot([Served, Unplugged]);
    pc.run([Unplugged, Unplugged], 3);
    pc.run([Unplugged, Elsewhere], 290);
    pc.assert_uplink(0, 100);

    pc.run([Unplugged, Elsewhere], 20);
    assert_eq!(pc.stack.uplink_port(), Some(1));
    pc.run([Served, Elsewhere], 7);
    pc.assert_uplink(0, 100);
}

#[test]
fn the_card_of_the_saved_lease_wins_against_a_lower_port() {
    let mut pc = Pc::boot([Elsewhere, Served]);
    pc.stack.set_home_nic(mac(1));
    pc.run([Elsewhere, Served], 7);
    pc.assert_uplink(1, 101);
}

#[test]
fn without_a_server_the_port_with_a_link_gets_a_link_local_address() {
    let mut pc = Pc::boot([Unplugged, Silent]);
    pc.run([Unplugged, Silent], 40);
    assert_eq!(pc.stack.uplink_port(), Some(1));
    assert!(matches!(pc.addresses()[..], [IpAddr::V4(it)] if it.is_link_local()));
}

#[test]
fn a_fixed_address_is_on_the_first_port_with_a_link_and_stays_through_an_outage() {
    let mut pc = Pc::boot_with([Unplugged, Silent], |it| it.address = FIXED);
    pc.assert_uplink(1, 1);
    pc.run([Silent, Silent], 7);
    pc.assert_uplink(1, 1);
    pc.run([Silent, Unplugged], 100);
    pc.assert_uplink(1, 1);
}

#[test]
fn the_setting_chooses_the_port_and_no_other_replaces_it() {
    for choice in [UplinkChoice::Port(1), UplinkChoice::Mac(mac(1))] {
        let mut pc = Pc::boot_with([Served, NoCard], |it| it.uplink = choice);
        assert!(pc.addresses().is_empty());
        pc.run([Served, Silent], 20);
        assert!(pc.addresses().is_empty());
        pc.run([Served, Served], 20);
        pc.assert_uplink(1, 101);
    }
}

#[test]
fn the_port_of_the_cluster_network_is_the_uplink_only_by_the_setting() {
    let lan = Some(Prefix::new([10, 77, 0, 1].into(), 24));
    let pc = Pc::boot_with([Unplugged, Served], |it| it.lan = lan);
    assert_eq!(pc.stack.uplink_port(), Some(0));
    assert_eq!(pc.stack.peer_network(), lan);

    let pc = Pc::boot_with([Unplugged, Served], |config| {
        config.lan = lan;
        config.uplink = UplinkChoice::Port(1);
    });
    pc.assert_uplink(1, 101);
}
