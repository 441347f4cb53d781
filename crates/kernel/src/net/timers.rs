//! Timer handling for neighbours, SLAAC, reassembly and pings.

use super::counters::DropReason;
use super::icmp::{IcmpError, quoted_sequence};
use super::neighbours::NeighbourTimeout;
use super::routes::{RouteEntry, RouteSource};
use super::rx::{Ingress, Rx};
use super::slaac::SlaacAction;
use super::stack::ETHERNET_HEADER_BYTES;
use super::transport;
use super::unreachable::Unreachable;
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::fixed::Full;
use rayos_socket::address::Prefix;
use rayos_socket::packet::Direction;
use rayos_tcp::segment::SendError;
use smoltcp::wire::EthernetAddress;

impl Rx<'_> {
    pub(super) fn step_neighbours(&mut self) {
        let now = self.tx.now;
        while let Some(timeout) = self.tx.stack.neighbours.poll_timeout(now) {
            match timeout {
                NeighbourTimeout::Solicit {
                    interface,
                    address,
                    unicast,
                } => self.tx.solicit_neighbour(interface, address, unicast),
                NeighbourTimeout::Unreachable {
                    interface,
                    address,
                    pending,
                } => {
                    if let IpAddr::V6(address) = address
                        && let Some(iface) = self.tx.stack.interfaces.get_mut(interface)
                    {
                        iface.slaac.on_unreachable(address);
                    }
                    if let Some(pending) = pending {
                        let reason = DropReason::Neighbour;
                        self.tx.stack.count_drop(interface, Direction::Out, reason);
                        self.on_undelivered(interface, pending.buffer.bytes());
                        self.tx.recycle(pending.buffer);
                    }
                }
            }
        }
    }

    /// Reports a failed neighbour resolution to the frame's sender as "host unreachable".
    fn on_undelivered(&mut self, interface: usize, frame: &[u8]) {
        let packet = frame.get(ETHERNET_HEADER_BYTES..).unwrap_or_default();
        let Some(quoted) = transport::parse_quoted(packet) else {
            return;
        };
        let tenant = self.tx.stack.interfaces.get(interface);
        let Some(tenant) = tenant.map(|iface| iface.tenant) else {
            return;
        };
        self.notify_unreachable(tenant, &quoted, quoted_sequence(packet), Unreachable::Host);
    }

    pub(super) fn step_interfaces(&mut self) {
        let now = self.tx.now;
        for index in 0..self.tx.stack.interfaces.len() {
            while let Some(iface) = self.tx.stack.interfaces.get_mut(index)
                && iface.is_up
                && let Some(due) = iface.slaac.due(now)
            {
                let sent = match due {
                    SlaacAction::SendDadProbe(address) => self.tx.send_dad_probe(index, address),
                    SlaacAction::SolicitRouters => self.tx.solicit_routers(index),
                    SlaacAction::ProbeRouter(address) => {
                        self.tx.solicit_neighbour(index, IpAddr::V6(address), None);
                        Ok(())
                    }
                    SlaacAction::Changed => {
                        self.sync_router_routes(index);
                        Ok(())
                    }
                };
                // The packet was not sent (over quota or not yet permitted), so retry instead of treating it as
                // unanswered.
                if sent == Err(SendError::Busy)
                    && let Some(iface) = self.tx.stack.interfaces.get_mut(index)
                {
                    iface.slaac.reschedule(now, due);
                }
            }
        }
    }

    /// Rebuilds the interface's routes from its router advertisements.
    fn sync_router_routes(&mut self, index: usize) {
        let stack = &mut self.tx.stack;
        let is_of_routers =
            |route: &RouteEntry| route.interface == index && route.source == RouteSource::Router;
        stack.routes.remove(is_of_routers);
        let Some(iface) = stack.interfaces.get_mut(index) else {
            return;
        };
        let default_prefix = Prefix::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0);
        let routers = iface.slaac.routers();
        let prefixes = routers.on_link().map(|prefix| (prefix, None));
        let defaults = routers.defaults();
        let defaults = defaults.map(|router| (default_prefix, Some(IpAddr::V6(router))));
        for (prefix, gateway) in prefixes.chain(defaults) {
            let added = stack.routes.add(RouteEntry {
                prefix,
                gateway,
                interface: index,
                source: RouteSource::Router,
            });
            // If the table is full, it counts the rejection, which `limits` reports.
            let _: Result<(), Full> = added;
        }
    }

    pub(super) fn step_reassembly(&mut self) {
        let now = self.tx.now;
        while let Some(abandoned) = self.tx.stack.reassembly.pop_expired(now) {
            let index = abandoned.interface;
            self.drop_at(index, DropReason::FragmentLate);
            let quoted_bytes = abandoned.quoted_bytes;
            let Some(buffer) = abandoned.buffer else {
                continue;
            };
            let iface = self.tx.stack.interfaces.get(index);
            let ingress = iface.map(|iface| Ingress {
                interface: index,
                tenant: iface.tenant,
                from: EthernetAddress([0; 6]),
                is_multicast: false,
                is_checksum_valid: true,
            });
            if let Some(ingress) = ingress.filter(|_| quoted_bytes > 0) {
                let packet = buffer.bytes().get(..quoted_bytes).unwrap_or_default();
                self.tx
                    .send_icmp_error(&ingress, packet, IcmpError::ReassemblyTimeout);
            }
            self.tx.recycle(buffer);
        }
    }

    pub(super) fn step_pings(&mut self) {
        let now = self.tx.now;
        while let Some(due) = self.tx.stack.pings.due(now) {
            if let Err(error) = self.tx.send_echo(&due) {
                let reason = Unreachable::from_send_error(error);
                self.tx.stack.pings.on_unsent(due.id, reason);
            }
        }
    }
}
