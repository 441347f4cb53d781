//! Connects the responder to its socket and to the interfaces.

use super::{PORT, Responder, State};
use crate::net::network::Network;
use crate::net::outlet::Outlet;
use crate::net::stack::Stack;
use crate::net::udp::UdpSocket;
use crate::subsystem::Around;
use alloc::boxed::Box;
use alloc::format;
use core::net::IpAddr;
use rayos_base::limits::NETWORK_PORTS_MAX;
use rayos_base::log::Level;
use rayos_base::tenant::Tenant;
use rayos_socket::address::MDNS_GROUP;
use rayos_socket::packet::Endpoint;

/// Shows receivers that a packet has passed no router (RFC 6762, 11).
const HOP_LIMIT: u8 = 255;
/// Leaves room for the number that is added after a conflict.
const LABEL_BYTES_MAX: usize = 48;

#[derive(Default)]
pub enum Mdns {
    #[default]
    Unopened,
    Off,
    On(Box<Responder>, UdpSocket),
}

impl Mdns {
    pub fn responder(&self) -> Option<&Responder> {
        match self {
            Self::On(responder, _) => Some(responder),
            Self::Unopened | Self::Off => None,
        }
    }
}

impl Network {
    fn open_mdns(&mut self, around: &Around) -> Mdns {
        let config = &around.boot().config;
        let label = match (&config.name, config.cluster.node) {
            _ if !config.has_mdns => return Mdns::Off,
            (Some(name), _) => name
                .chars()
                .take_while(|it| *it != '.')
                .take(LABEL_BYTES_MAX)
                .collect(),
            (None, Some(node)) => format!("node{node}"),
            (None, None) => "rayos".into(),
        };
        let is_eager = config.name.is_some();
        // The pauses before probes need not be secret, only different from those of other nodes.
        let seed = self
            .setup
            .secret
            .iter()
            .step_by(4)
            .fold(0, |sum, it| sum + u64::from(*it));
        match self.open_datagrams(PORT) {
            Ok(socket) => Mdns::On(Box::new(Responder::new(&label, is_eager, seed)), socket),
            Err(why) => {
                around.note(Level::Error, "mdns", format_args!("{why}"));
                Mdns::Off
            }
        }
    }

    pub(in crate::net) fn step_mdns(&mut self, around: &mut Around) {
        if matches!(self.mdns, Mdns::Unopened) && around.is_listening() {
            self.mdns = self.open_mdns(around);
        }
        let Mdns::On(responder, socket) = &mut self.mdns else {
            return;
        };
        let (now, socket, was_claimed) = (around.now(), *socket, responder.claimed().is_some());
        let (ports, handlers) = (&mut around.machine, &mut *around.handlers);
        let mut outlet = Outlet {
            stack: &mut self.stack,
            ports,
            handlers,
            now,
        };
        // Whatever cannot be sent is asked for again.
        let send = |outlet: &mut Outlet<'_>, interface, to, bytes: &[u8]| {
            let _ = outlet.send_udp_on(socket, (interface, HOP_LIMIT), to, bytes);
        };
        while let Some(datagram) = outlet.take_udp(socket) {
            responder.set_addresses(now, addresses(outlet.stack));
            let (interface, from, interfaces) = (
                datagram.interface,
                datagram.remote,
                &outlet.stack.interfaces,
            );
            let is_near = interfaces
                .get(interface)
                .is_some_and(|it| it.ipv4.iter().any(|own| own.contains(from.address)));
            let is_own = interfaces.owner(Tenant::KERNEL, from.address).is_some();
            if !is_own
                && (is_near || datagram.local.address == MDNS_GROUP)
                && let Some(reply) =
                    responder.receive(now, (interface, from.port), datagram.payload())
                && is_near
            {
                send(&mut outlet, interface, from, &reply);
            }
            outlet.release_udp(datagram);
        }
        if responder.state == State::Silent {
            return;
        }
        responder.set_addresses(now, addresses(outlet.stack));
        let group = Endpoint {
            address: MDNS_GROUP.into(),
            port: PORT,
        };
        responder.step(now, &mut |interface, bytes| {
            send(&mut outlet, interface, group, bytes)
        });
        if let Some(name) = responder.claimed().filter(|_| !was_claimed) {
            around.note(Level::Info, "mdns", format_args!("this node is {name}"));
        }
    }
}

/// The kernel's addresses on the cards that have IPv4, by which the messages travel.
fn addresses(stack: &Stack) -> impl Iterator<Item = (usize, IpAddr)> + Clone {
    let all =
        (0..stack.interfaces.len()).filter_map(|index| Some((index, stack.interfaces.get(index)?)));
    let own = all.filter(|(_, it)| {
        let is_card = it.port().is_some_and(|port| port < NETWORK_PORTS_MAX);
        is_card && it.is_up && it.tenant == Tenant::KERNEL && !it.ipv4.is_empty()
    });
    own.flat_map(|(index, it)| {
        let ipv6 = it.slaac.addresses().map(|own| own.address);
        let ipv6 = ipv6.filter(|own| !own.is_unicast_link_local() && it.slaac.has_usable(*own));
        let all = it
            .ipv4
            .iter()
            .map(|own| own.address)
            .chain(ipv6.map(IpAddr::V6));
        all.map(move |address| (index, address))
    })
}
