//! Connects the responder to its socket and to the interfaces.

use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::net::IpAddr;
use rayos_base::log::Level;
use rayos_base::tenant::Tenant;
use rayos_drivers::limits::NETWORK_PORTS_MAX;
use rayos_ip::mdns::{MdnsResponder, MdnsState, PORT};
use rayos_ip::stack::Stack;
use rayos_ip::tx::Tx;
use rayos_ip::udp::UdpSocket;
use rayos_socket::address::MDNS_GROUP;
use rayos_socket::packet::Endpoint;

/// The hop limit of mDNS packets. It shows receivers that a packet has passed no router (RFC 6762, 11).
const HOP_LIMIT: u8 = 255;
/// The maximum length of the name's label. It leaves room for the number that is added after a conflict.
const LABEL_BYTES_MAX: usize = 48;

pub enum Mdns {
    Unopened {
        seed: u64,
    },
    Off,
    On {
        responder: Box<MdnsResponder>,
        socket: UdpSocket,
        /// The node's number when the label was chosen.
        node: Option<u8>,
    },
}

impl Mdns {
    pub fn new(secret: &[u8; 32]) -> Self {
        // A weak seed is enough: the delays before probes only need to differ between nodes.
        let seed = secret.iter().step_by(4).map(|it| u64::from(*it)).sum();
        Self::Unopened { seed }
    }

    pub fn responder(&self) -> Option<&MdnsResponder> {
        match self {
            Self::On { responder, .. } => Some(responder),
            Self::Unopened { .. } | Self::Off => None,
        }
    }

    fn open(seed: u64, stack: &mut Stack, cx: &KernelContext) -> Mdns {
        let config = &cx.boot_view().config;
        if !config.has_mdns {
            return Mdns::Off;
        }
        let node = cx.node_number();
        let label = match &config.name {
            Some(name) => name
                .chars()
                .take_while(|it| *it != '.')
                .take(LABEL_BYTES_MAX)
                .collect(),
            None => default_label(node),
        };
        let is_eager = config.name.is_some();
        match stack.open_udp_port(PORT) {
            Ok(socket) => Mdns::On {
                responder: Box::new(MdnsResponder::new(&label, is_eager, seed)),
                socket,
                node,
            },
            Err(error) => {
                cx.write_log(Level::Error, "mdns", format_args!("{error}"));
                Mdns::Off
            }
        }
    }

    pub(in crate::net) fn step(&mut self, stack: &mut Stack, cx: &mut KernelContext) {
        if let Self::Unopened { seed } = *self
            && cx.accepts_commands()
        {
            *self = Self::open(seed, stack, cx);
        }
        let Mdns::On {
            responder,
            socket,
            node,
        } = self
        else {
            return;
        };

        if *node != cx.node_number() && cx.boot_view().config.name.is_none() {
            *node = cx.node_number();
            let seed = u64::from_le_bytes(cx.random_bytes());
            let counters = core::mem::take(&mut responder.counters);
            **responder = MdnsResponder::new(&default_label(*node), false, seed);
            responder.counters = counters;
        }

        let now = cx.now();
        let socket = *socket;
        let was_claimed = responder.claimed_name().is_some();
        let mut tx = stack.tx(now, &mut cx.machine, &mut *cx.handlers);
        // Send errors are ignored, since queriers retry.
        let send = |tx: &mut Tx<'_>, interface, to, bytes: &[u8]| {
            let _ = tx.send_udp_on(socket, interface, HOP_LIMIT, to, bytes);
        };

        while let Some(datagram) = tx.take_udp(socket) {
            responder.set_addresses(now, addresses(tx.stack));
            let interface = datagram.interface;
            let from = datagram.remote;
            let interfaces = &tx.stack.interfaces;
            let is_on_link = interfaces
                .get(interface)
                .is_some_and(|it| it.ipv4.iter().any(|own| own.contains(from.address)));
            let is_own = interfaces
                .find_by_address(Tenant::KERNEL, from.address)
                .is_some();

            if !is_own && (is_on_link || datagram.local.address == MDNS_GROUP) {
                let reply = responder.receive(now, interface, from.port, datagram.payload());
                if is_on_link && let Some(reply) = reply {
                    send(&mut tx, interface, from, &reply);
                }
            }
            tx.release_udp(datagram);
        }

        if responder.state == MdnsState::Silent {
            return;
        }
        responder.set_addresses(now, addresses(tx.stack));
        let group = Endpoint::new(MDNS_GROUP.into(), PORT);
        responder.step(now, &mut |interface, bytes| {
            send(&mut tx, interface, group, bytes)
        });

        if let Some(name) = responder.claimed_name()
            && !was_claimed
        {
            cx.write_log(Level::Info, "mdns", format_args!("this node is {name}"));
        }
    }
}

fn default_label(node: Option<u8>) -> String {
    match node {
        Some(node) => format!("node{node}"),
        None => "rayos".into(),
    }
}

/// Returns the kernel's addresses on the NICs that have IPv4, because the responder runs only over IPv4.
fn addresses(stack: &Stack) -> impl Iterator<Item = (usize, IpAddr)> + Clone {
    let all =
        (0..stack.interfaces.len()).filter_map(|index| Some((index, stack.interfaces.get(index)?)));
    let own = all.filter(|(_, it)| {
        let is_nic = it.port().is_some_and(|port| port < NETWORK_PORTS_MAX);
        is_nic && it.is_up && it.tenant == Tenant::KERNEL && !it.ipv4.is_empty()
    });
    own.flat_map(|(index, it)| {
        let ipv6 = it.slaac.addresses().map(|own| own.address);
        let ipv6 =
            ipv6.filter(|own| !own.is_unicast_link_local() && it.slaac.has_usable_address(*own));
        let all = it
            .ipv4
            .iter()
            .map(|own| own.address)
            .chain(ipv6.map(IpAddr::V6));
        all.map(move |address| (index, address))
    })
}
