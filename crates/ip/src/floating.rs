//! Addresses that move from node to node with their containers.
//!
//! Each address has a route to its node, taken from the cluster's plan because ARP is unauthenticated. A node forwards
//! packets for an address that has moved away, and buffers packets while connections migrate, so that none is lost.
//!
//! Limits: `HELD_BYTES_MAX` for one address at a time.

use super::counters::DropReason;
use super::interface::LOOPBACK;
use super::rx::{Ingress, Rx};
use super::stack::{ETHERNET_HEADER_BYTES, Stack};
use super::transport;
use super::tx::{IpParameters, Tx, TxPath};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::sorted::SortedMap;
use rayos_base::tenant::Tenant;
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::protocol;
use rayos_tcp::Tcp;

const HELD_BYTES_MAX: usize = 128 << 10;

/// Maps each floating address to the address of the node that currently holds it.
pub type FloatingRoutes = SortedMap<IpAddr, IpAddr>;

#[derive(Default)]
pub struct FloatingAddresses {
    pub routes: FloatingRoutes,
    /// The interface of the link that the nodes share.
    interface: usize,
    held: Option<HeldSegments>,
}

struct HeldSegments {
    address: IpAddr,
    packets: Vec<(Ingress, Vec<u8>)>,
    bytes: usize,
}

impl Stack {
    /// Updates the routes. `own` is this node's address on the link that the nodes share.
    pub fn update_floating_routes(
        &mut self,
        tcp: &mut Tcp,
        own: IpAddr,
        change: impl FnOnce(&mut FloatingRoutes),
    ) {
        let floating = &mut self.floating;
        let interfaces = &mut self.interfaces;
        if let Some(index) = interfaces.find_by_address(Tenant::KERNEL, own)
            && let Some(interface) = interfaces.get_mut(index)
        {
            let mut gone = floating.routes.clone();
            change(&mut floating.routes);
            gone.retain(|address, _| !floating.routes.contains_key(address));
            if !gone.is_empty() {
                tcp.fail_unreachable(|address| gone.contains_key(&address));
            }
            let here = floating.routes.iter().filter(|(_, node)| **node == own);
            interface.floating = here.map(|(address, _)| *address).collect();
            interface.floating.extend(self.cluster.held_on(index));
            floating.interface = index;
        }
    }

    /// Removes all routes, even if this node no longer has the address that they were made for.
    pub fn clear_floating_routes(&mut self, tcp: &mut Tcp) {
        let gone = core::mem::take(&mut self.floating.routes);
        if !gone.is_empty() {
            tcp.fail_unreachable(|address| gone.contains_key(&address));
            let interface = &mut self.interfaces[self.floating.interface];
            interface.floating.retain(|it| !gone.contains_key(it));
        }
    }

    /// Keeps the addresses on the link that the nodes share, if that link moves to another interface.
    pub(super) fn move_floating_addresses(&mut self, from: usize, to: usize) {
        if self.floating.interface == from {
            self.floating.interface = to;
            let addresses = core::mem::take(&mut self.interfaces[from].floating);
            self.interfaces[to].floating.extend(addresses);
        }
    }

    /// Buffers TCP segments for this address until `release_held_segments`.
    pub fn hold_segments(&mut self, address: IpAddr) {
        self.floating.held = Some(HeldSegments {
            address,
            packets: Vec::new(),
            bytes: 0,
        });
    }
}

impl Rx<'_> {
    /// Delivers the buffered segments to the address's current node.
    pub fn release_held_segments(&mut self) {
        let held = self.tx.stack.floating.held.take();
        for (ingress, packet) in held.into_iter().flat_map(|it| it.packets) {
            self.on_ip(&ingress, &packet, 0);
        }
    }

    /// Buffers or forwards a TCP segment for a floating address; returns whether it was consumed.
    pub(super) fn maybe_divert(
        &mut self,
        ingress: &Ingress,
        header: &IpHeader,
        packet: &[u8],
    ) -> bool {
        let stack = &mut *self.tx.stack;
        let to = header.destination;
        let applies = stack.floating.routes.contains_key(&to)
            && [LOOPBACK, stack.floating.interface].contains(&ingress.interface)
            && (header.protocol, ingress.tenant) == (protocol::TCP, Tenant::KERNEL)
            && header.fragment.is_none()
            && !ingress.is_multicast;
        if !applies {
            return false;
        }

        let is_here = stack
            .interfaces
            .find_by_address(Tenant::KERNEL, to)
            .is_some();
        match stack.floating.held.as_mut().filter(|it| it.address == to) {
            Some(held) if held.bytes >= HELD_BYTES_MAX => {
                self.drop_at(ingress.interface, DropReason::QueueFull)
            }
            Some(held) => {
                held.bytes += packet.len();
                held.packets.push((*ingress, packet.into()));
            }
            None if is_here => return false,
            None => {
                let path = self.tx.path(Tenant::KERNEL, None, to, None);
                let forwarded =
                    path.and_then(|path| self.tx.forward_segment(path, ingress, header, packet));
                if forwarded.is_none() {
                    self.drop_at(ingress.interface, DropReason::NotForUs);
                }
            }
        }
        true
    }
}

impl Tx<'_> {
    /// Forwards a TCP segment. It bypasses this node's firewall, because the destination node applies its own.
    pub(super) fn forward_segment(
        &mut self,
        mut path: TxPath,
        ingress: &Ingress,
        old: &IpHeader,
        packet: &[u8],
    ) -> Option<()> {
        let segment = packet.get(old.payload_start..old.end)?;
        if !ingress.is_checksum_valid && !transport::verify_checksum(old, segment) {
            return None;
        }

        path.source = old.source;
        let content = IpParameters {
            protocol: protocol::TCP,
            hop_limit: old.hop_limit.checked_sub(1)?,
            ecn: old.ecn,
            bytes: segment.len(),
        };
        let header = self.header(&path, &content);
        if header.header_len() + segment.len() > path.mtu {
            return None;
        }

        let start = ETHERNET_HEADER_BYTES + header.header_len();
        let mut buffer = self.allocate(path.interface, start + segment.len()).ok()?;
        let (head, payload) = buffer.bytes_mut().split_at_mut(start);
        header.emit(&mut head[ETHERNET_HEADER_BYTES..]);
        payload.copy_from_slice(segment);

        let offload = transport::fill_checksum(
            (path.source, path.destination),
            protocol::TCP,
            payload,
            start,
            false,
        );
        self.resolve_and_send(&path, buffer, offload).ok()
    }
}
