//! The state of the stack below TCP, and its timers.

use super::arp::AddressDefence;
use super::counters::{DropReason, ProtocolStats};
use super::fabric::FabricHandoff;
use super::floating::FloatingAddresses;
use super::icmp::{IcmpError, quoted_sequence};
use super::interface::{Interfaces, LOOPBACK};
use super::neighbours::{NeighbourCache, NeighbourTimeout};
use super::network::Nics;
use super::ping::Pings;
use super::reassembly::Reassembly;
use super::routes::{PathMtuCache, RouteEntry, RouteSource, RouteTable};
use super::rx::{Ingress, Rx};
use super::segmentation::ScatterGather;
use super::slaac::SlaacAction;
use super::transport;
use super::tx::{Tx, Unreachable};
use super::udp::Udp;
use super::vm_nics::VmNics;
use crate::handlers::DeviceHandlers;
use crate::net::limits::{
    DATAGRAM_BYTES_MAX, ICMP_ERRORS_PER_S, LOOPBACK_FRAME_BYTES, LOOPBACK_FRAMES_MAX,
    REASSEMBLIES_MAX,
};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_dhcp::{DhcpClients, DhcpOutputs};
use rayos_firewall::Firewall;
use rayos_firewall::parser::PortableRule;
use rayos_socket::address::Prefix;
use rayos_socket::packet::Direction;
use rayos_socket::packet_buffer::{PacketBuffer, PacketPool, PacketPools};
use rayos_tcp::Tcp;
use rayos_tcp::segment::SendError;

pub(crate) const ETHERNET_HEADER_BYTES: usize = 14;
/// Number of large buffers reserved for fragmenting outgoing datagrams. Reassembly cannot use them.
const LONG_FRAMES_FOR_SENDING: usize = 2;

pub struct Stack {
    pub interfaces: Interfaces,
    pub neighbours: NeighbourCache,
    pub conflicts: AddressDefence,
    pub routes: RouteTable,
    pub floating: FloatingAddresses,
    pub path_mtus: PathMtuCache,
    pub reassembly: Reassembly,
    pub udp: Udp,
    pub dhcp: DhcpClients,
    /// A scratch buffer for the DHCP clients' outputs, which is empty between steps. It is too large to be a local
    /// variable.
    pub dhcp_outputs: Box<DhcpOutputs>,
    pub pings: Box<Pings>,
    pub firewall: Firewall,
    /// The firewall's rules as configured, with the names of their interfaces.
    pub rules: Vec<PortableRule>,
    pub vm_nics: VmNics,
    pub handoff: FabricHandoff,
    pub scatter_gather: ScatterGather,
    pub pools: PacketPools,
    pub loopback: VecDeque<(Tenant, PacketBuffer)>,
    pub protocols: ProtocolStats,
    /// Rate-limits outgoing ICMP errors.
    pub icmp_error_limit: TokenBucket,
    pub icmp_errors_withheld: u64,
    pub prng: Prng,
    pub next_identification: u32,
}

impl Stack {
    /// Creates the stack and allocates its tables and pools. The seed must be secret.
    pub fn new(seed: u64, flows: rayos_firewall::FlowLimits) -> Self {
        let mut prng = Prng::new(seed);
        let mut firewall = Firewall::new(prng.next_u64(), flows);
        firewall.set_loopback(LOOPBACK, true);
        let long_frames = REASSEMBLIES_MAX + LONG_FRAMES_FOR_SENDING;
        Self {
            interfaces: Interfaces::new(LOOPBACK_FRAME_BYTES - ETHERNET_HEADER_BYTES),
            neighbours: NeighbourCache::new(prng.next_u64()),
            conflicts: AddressDefence::default(),
            routes: RouteTable::default(),
            floating: FloatingAddresses::default(),
            path_mtus: PathMtuCache::default(),
            reassembly: Reassembly::default(),
            udp: Udp::default(),
            dhcp: DhcpClients::default(),
            dhcp_outputs: Box::new(DhcpOutputs::new()),
            pings: Box::default(),
            firewall,
            rules: Vec::new(),
            vm_nics: VmNics::default(),
            handoff: FabricHandoff::default(),
            scatter_gather: ScatterGather::default(),
            pools: PacketPools {
                short: PacketPool::new(LOOPBACK_FRAMES_MAX, LOOPBACK_FRAME_BYTES),
                long: PacketPool::new(long_frames, DATAGRAM_BYTES_MAX),
            },
            loopback: VecDeque::with_capacity(LOOPBACK_FRAMES_MAX),
            protocols: ProtocolStats::default(),
            icmp_error_limit: TokenBucket::new(ICMP_ERRORS_PER_S as u64, ICMP_ERRORS_PER_S as u64),
            icmp_errors_withheld: 0,
            next_identification: prng.next_u64() as u32,
            prng,
        }
    }

    pub fn tx<'a>(
        &'a mut self,
        now: Instant,
        nics: &'a mut dyn Nics,
        handlers: &'a mut DeviceHandlers,
    ) -> Tx<'a> {
        Tx {
            stack: self,
            nics,
            handlers,
            now,
        }
    }

    pub fn rx<'a>(
        &'a mut self,
        tcp: &'a mut Tcp,
        now: Instant,
        nics: &'a mut dyn Nics,
        handlers: &'a mut DeviceHandlers,
    ) -> Rx<'a> {
        let tx = self.tx(now, nics, handlers);
        Rx { tx, tcp }
    }

    pub fn count_drop(&mut self, interface: usize, direction: Direction, reason: DropReason) {
        if let Some(interface) = self.interfaces.get_mut(interface) {
            match direction {
                Direction::In => interface.counters.received_drops.increment(reason),
                Direction::Out => interface.counters.sent_drops.increment(reason),
            }
        }
    }

    pub const fn next_fragment_id(&mut self) -> u32 {
        self.next_identification = self.next_identification.wrapping_add(1);
        self.next_identification
    }
}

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
                    if let IpAddr::V6(address) = address {
                        self.tx.stack.interfaces[interface]
                            .slaac
                            .on_unreachable(address);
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
        let tenant = self.tx.stack.interfaces[interface].tenant;
        self.notify_unreachable(tenant, &quoted, quoted_sequence(packet), Unreachable::Host);
    }

    pub(super) fn step_interfaces(&mut self) {
        let now = self.tx.now;
        for index in 0..self.tx.stack.interfaces.len() {
            while let Some(iface) = self.tx.stack.interfaces.get_mut(index)
                && iface.is_up
                && let Some(due) = iface.slaac.next_action(now)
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
                if sent == Err(SendError::Busy) {
                    self.tx.stack.interfaces[index].slaac.reschedule(now, due);
                }
            }
        }
    }

    /// Rebuilds the interface's routes from its router advertisements.
    fn sync_router_routes(&mut self, index: usize) {
        let stack = &mut self.tx.stack;
        let is_of_routers =
            |route: &RouteEntry| route.interface == index && route.source == RouteSource::Router;
        stack.routes.remove_if(is_of_routers);
        let iface = &mut stack.interfaces[index];
        let default_prefix = Prefix::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0);
        let routers = iface.slaac.routers();
        let prefixes = routers.on_link_prefixes().map(|prefix| (prefix, None));
        let defaults = routers.default_routers();
        let defaults = defaults.map(|router| (default_prefix, Some(IpAddr::V6(router))));
        for (prefix, gateway) in prefixes.chain(defaults) {
            // If the table is full, it counts the rejection, which `limits` reports.
            let _ = stack
                .routes
                .add(index, prefix, gateway, RouteSource::Router);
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
            if quoted_bytes > 0 {
                let ingress = Ingress::internal(index, self.tx.stack.interfaces[index].tenant);
                let packet = buffer.bytes().get(..quoted_bytes).unwrap_or_default();
                self.tx
                    .send_icmp_error(&ingress, packet, IcmpError::ReassemblyTimeout);
            }
            self.tx.recycle(buffer);
        }
    }

    pub(super) fn step_pings(&mut self) {
        let now = self.tx.now;
        while let Some(due) = self.tx.stack.pings.next_due(now) {
            if let Err(error) = self.tx.send_echo(&due) {
                let reason = Unreachable::from_send_error(error);
                self.tx.stack.pings.on_send_failed(&due, reason);
            }
        }
    }
}
