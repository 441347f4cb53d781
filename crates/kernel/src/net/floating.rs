//! Addresses that move from node to node with their containers.
//!
//! Each has a route to its node, which comes from the cluster's plan; ARP would take anybody's
//! word for it. A node passes on what it gets for an address that has left, and holds packets
//! back while connections are on their way, so that none is lost.
//!
//! Limits: `HELD_BYTES_MAX` for one address at a time.

use super::counters::DropReason;
use super::inlet::{Inlet, Place};
use super::interface::LOOPBACK;
use super::ip::IpHeader;
use super::network::Network;
use super::outlet::{Content, Outlet};
use super::stack::ETHERNET_HEADER_BYTES;
use super::transport;
use crate::subsystem::Around;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::protocol;

const HELD_BYTES_MAX: usize = 128 << 10;

/// The address of the node that has each floating address.
pub type FloatingRoutes = BTreeMap<IpAddr, IpAddr>;

#[derive(Default)]
pub struct Floating {
    pub routes: FloatingRoutes,
    /// Of the network between the nodes.
    interface: usize,
    held: Option<Held>,
}

struct Held {
    address: IpAddr,
    packets: Vec<(Place, Vec<u8>)>,
    bytes: usize,
}

impl Network {
    /// Does nothing on a machine without a port for the network between the nodes.
    pub fn route_floating(&mut self, change: impl FnOnce(&mut FloatingRoutes)) {
        let (floating, interfaces) = (&mut self.stack.floating, &mut self.stack.interfaces);
        if let Some(own) = self.setup.lan
            && let Some(index) = interfaces.owner(Tenant::KERNEL, own.address)
            && let Some(interface) = interfaces.get_mut(index)
        {
            let mut gone = floating.routes.clone();
            change(&mut floating.routes);
            gone.retain(|address, _| !floating.routes.contains_key(address));
            if !gone.is_empty() {
                self.tcp.give_up_on(|address| gone.contains_key(&address));
            }
            let here = floating
                .routes
                .iter()
                .filter(|(_, node)| **node == own.address);
            interface.floating = here.map(|(address, _)| *address).collect();
            floating.interface = index;
        }
    }

    pub fn is_floating(&self, address: IpAddr) -> bool {
        self.stack.floating.routes.contains_key(&address)
    }

    /// Keeps TCP segments for this address until `release_held`.
    pub fn hold(&mut self, address: IpAddr) {
        self.stack.floating.held = Some(Held {
            address,
            packets: Vec::new(),
            bytes: 0,
        });
    }

    /// They go to wherever their address is by now.
    pub fn release_held(&mut self, around: &mut Around) {
        let held = self.stack.floating.held.take();
        let mut inlet = self.inlet(around.now(), &mut around.machine, &mut around.handlers);
        for (place, packet) in held.into_iter().flat_map(|it| it.packets) {
            inlet.on_ip(&place, &packet, 0);
        }
    }
}

impl Inlet<'_> {
    /// Holds or passes on a TCP segment for a floating address; says whether it did.
    pub(super) fn maybe_divert(&mut self, place: &Place, header: &IpHeader, packet: &[u8]) -> bool {
        let (stack, to) = (&mut *self.out.stack, header.destination);
        let is_meant = stack.floating.routes.contains_key(&to)
            && [LOOPBACK, stack.floating.interface].contains(&place.interface)
            && (header.protocol, place.tenant) == (protocol::TCP, Tenant::KERNEL)
            && header.fragment.is_none()
            && !place.is_group;
        if !is_meant {
            return false;
        }
        let is_here = stack.interfaces.owner(Tenant::KERNEL, to).is_some();
        match stack.floating.held.as_mut().filter(|it| it.address == to) {
            Some(held) if held.bytes >= HELD_BYTES_MAX => {
                self.drop_at(place.interface, DropReason::QueueFull)
            }
            Some(held) => {
                held.bytes += packet.len();
                held.packets.push((*place, packet.into()));
            }
            None if is_here => return false,
            None => {
                let segment = packet.get(header.payload_start..header.end);
                let segment =
                    segment.filter(|it| place.is_trusted || transport::is_sound(header, it));
                if segment
                    .and_then(|it| self.out.pass_on(header, it))
                    .is_none()
                {
                    self.drop_at(place.interface, DropReason::NotForUs);
                }
            }
        }
        true
    }
}

impl Outlet<'_> {
    /// The firewall that judges it is that of the node where it ends.
    fn pass_on(&mut self, old: &IpHeader, segment: &[u8]) -> Option<()> {
        let mut leg = self.leg(Tenant::KERNEL, None, old.destination, None)?;
        leg.source = old.source;
        let content = Content {
            protocol: protocol::TCP,
            hop_limit: old.hop_limit.checked_sub(1)?,
            congestion: old.congestion,
            bytes: segment.len(),
        };
        let header =
            Some(self.header(&leg, &content)).filter(|it| it.bytes() + segment.len() <= leg.mtu)?;
        let start = ETHERNET_HEADER_BYTES + header.bytes();
        let mut carrier = self.take(leg.interface, start + segment.len()).ok()?;
        let (head, payload) = carrier.bytes_mut().split_at_mut(start);
        header.emit(&mut head[ETHERNET_HEADER_BYTES..]);
        payload.copy_from_slice(segment);
        let offload = transport::seal(
            (leg.source, leg.destination),
            protocol::TCP,
            payload,
            start,
            false,
        );
        self.address(&leg, carrier, offload).ok()
    }
}
