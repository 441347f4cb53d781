//! The state of the stack below TCP, and its timers.

use super::arp::AddressDefence;
use super::cluster_address::ClusterAddresses;
use super::counters::{DropReason, ProtocolStats};
use super::floating::FloatingAddresses;
use super::forwarding::PacketHook;
use super::handoff::{FabricHandoff, FramePool};
use super::icmp::{IcmpError, quoted_sequence};
use super::interface::{Interface, Interfaces, LOOPBACK};
use super::limits::{
    DATAGRAM_BYTES_MAX, ICMP_ERRORS_PER_S, INTERFACES_MAX, LOOPBACK_FRAME_BYTES,
    LOOPBACK_FRAMES_MAX, REASSEMBLIES_MAX, ROUTERS_MAX,
};
use super::link_peers::LinkPeers;
use super::neighbours::{NeighbourCache, NeighbourTimeout};
use super::nics::{FrameAdmission, Nics};
use super::ping::Pings;
use super::reassembly::Reassembly;
use super::routes::{PathMtuCache, RouteEntry, RouteSource, RouteTable};
use super::rx::{Ingress, Rx};
use super::segmentation::ScatterGather;
use super::slaac::{Slaac, SlaacAction};
use super::transport;
use super::tx::{Tx, Unreachable};
use super::udp::Udp;
use super::uplink::Uplink;
use super::vm_nics::VmNics;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::net::{IpAddr, Ipv6Addr};
use rayos_base::fixed::Full;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::prng::Prng;
use rayos_base::sorted::SortedSet;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_dhcp::{DhcpClients, DhcpOutputs};
use rayos_firewall::parser::PortableRule;
use rayos_firewall::{Firewall, Rule};
use rayos_socket::address::Prefix;
use rayos_socket::packet::Direction;
use rayos_socket::packet_buffer::{PacketBuffer, PacketPool, PacketPools};
use rayos_tcp::Tcp;
use rayos_tcp::segment::SendError;

pub(crate) const ETHERNET_HEADER_BYTES: usize = 14;
/// Number of large buffers reserved for fragmenting outgoing datagrams. Reassembly cannot use them.
const LONG_FRAMES_FOR_SENDING: usize = 2;
/// The index for an interface that does not exist. No packet has it.
const ABSENT_INTERFACE: usize = INTERFACES_MAX;

pub struct Stack {
    pub interfaces: Interfaces,
    pub(crate) uplink: Uplink,
    pub neighbours: NeighbourCache,
    pub(crate) link_peers: LinkPeers,
    pub conflicts: AddressDefence,
    pub routes: RouteTable,
    pub floating: FloatingAddresses,
    pub cluster: ClusterAddresses,
    pub path_mtus: PathMtuCache,
    pub reassembly: Reassembly,
    pub udp: Udp,
    pub dhcp: DhcpClients,
    /// A scratch buffer for the DHCP clients' outputs, which is empty between steps. It is too large to be a local
    /// variable.
    pub dhcp_outputs: Box<DhcpOutputs>,
    /// Whether a lease has changed since the kernel last saved it.
    pub is_lease_unsaved: bool,
    pub pings: Box<Pings>,
    pub firewall: Firewall,
    /// The firewall's rules as configured, with the names of their interfaces.
    pub rules: Vec<PortableRule>,
    pub vm_nics: VmNics,
    pub handoff: FabricHandoff,
    /// The router of the container network, while that is in use.
    pub hook: Option<Rc<RefCell<dyn PacketHook>>>,
    /// The addresses that containers have. The rest of their range may belong to other hosts.
    pub container_addresses: SortedSet<IpAddr>,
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
    pub fn new(seed: u64, flows: rayos_firewall::FlowLimits, pool: Box<dyn FramePool>) -> Self {
        let mut prng = Prng::new(seed);
        let mut firewall = Firewall::new(prng.next_u64(), flows);
        firewall.set_loopback(LOOPBACK, true);
        let long_frames = REASSEMBLIES_MAX + LONG_FRAMES_FOR_SENDING;

        Self {
            interfaces: Interfaces::new(LOOPBACK_FRAME_BYTES - ETHERNET_HEADER_BYTES),
            uplink: Uplink::default(),
            neighbours: NeighbourCache::new(prng.next_u64()),
            link_peers: LinkPeers::default(),
            conflicts: AddressDefence::default(),
            routes: RouteTable::default(),
            floating: FloatingAddresses::default(),
            cluster: ClusterAddresses::default(),
            path_mtus: PathMtuCache::default(),
            reassembly: Reassembly::default(),
            udp: Udp::default(),
            dhcp: DhcpClients::default(),
            dhcp_outputs: Box::new(DhcpOutputs::new()),
            is_lease_unsaved: false,
            pings: Box::default(),
            firewall,
            rules: Vec::new(),
            vm_nics: VmNics::default(),
            handoff: FabricHandoff::new(pool),
            hook: None,
            container_addresses: SortedSet::new(),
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

    #[inline]
    pub fn tx<'a>(
        &'a mut self,
        now: Instant,
        nics: &'a mut dyn Nics,
        admission: &'a mut dyn FrameAdmission,
    ) -> Tx<'a> {
        Tx {
            stack: self,
            nics,
            admission,
            now,
        }
    }

    #[inline]
    pub fn rx<'a>(
        &'a mut self,
        tcp: &'a mut Tcp,
        now: Instant,
        nics: &'a mut dyn Nics,
        admission: &'a mut dyn FrameAdmission,
    ) -> Rx<'a> {
        let tx = self.tx(now, nics, admission);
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

    /// Adds an interface, and puts the rules that name it in force before its first packet.
    pub fn add_interface(&mut self, interface: Interface) -> Result<usize, Full> {
        let index = self.interfaces.add(interface)?;
        if self.rules.iter().any(|it| it.interface.is_some()) {
            self.bind_rules();
        }
        Ok(index)
    }

    pub fn bind_rules(&mut self) {
        let index_of = |name: &String| self.interfaces.find(name).unwrap_or(ABSENT_INTERFACE);
        let rules = Vec::from_iter(self.rules.iter().map(|it| Rule {
            interface: it.interface.as_ref().map(index_of).or(it.rule.interface),
            ..it.rule
        }));
        self.firewall.set_rules(&rules);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        if !self.loopback.is_empty() {
            return Some(Instant::ZERO);
        }
        let interfaces = self.interfaces.iter();
        let interfaces = interfaces.filter(|(_, iface)| iface.is_up);
        let addresses = interfaces.filter_map(|(_, iface)| iface.slaac.next_deadline());
        let own = [
            self.dhcp.next_deadline(),
            self.uplink.check_at,
            self.neighbours.next_deadline(),
            self.reassembly.next_deadline(),
            self.pings.next_deadline(),
            self.firewall.next_deadline(),
        ];
        own.into_iter().flatten().chain(addresses).min()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let interfaces = &self.interfaces;
        visit(&usage!(INTERFACES_MAX, used: interfaces.len(), refused: interfaces.refused_count()));
        let slaac = || interfaces.iter().map(|(_, iface)| &iface.slaac);
        let routers = slaac().map(|slaac| slaac.routers().count()).max();
        let refused = slaac().map(Slaac::refused_count).sum::<u64>();
        visit(&usage!(ROUTERS_MAX, used: routers.unwrap_or(0), refused: refused));
        visit(&self.routes.usage());
        self.neighbours.visit_usages(visit);
        visit(&self.path_mtus.usage());
        visit(&self.reassembly.usage());
        self.udp.visit_usages(visit);
        visit(&self.pings.usage());
        visit(&self.pools.short.usage("LOOPBACK_FRAMES_MAX"));
        self.firewall.visit_usages(visit);
        self.vm_nics.visit_usages(visit);
        self.dhcp.visit_usages(visit);
    }

    pub fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        for (_, interface) in self.interfaces.iter() {
            let labels = &[("interface", &*interface.name)];
            let counters = &interface.counters;
            counters.visit(labels, visit);
            let dropped = counters.received_drops.total() + counters.sent_drops.total();
            let overflows =
                counters.received_drops.overflow_count() + counters.sent_drops.overflow_count();
            let measured = [
                (
                    "interface_dropped",
                    "Frames and packets that an interface has dropped.",
                    Value::Counter(dropped),
                ),
                (
                    "interface_overruns",
                    "Those of them that found a queue or a table full.",
                    Value::Counter(overflows),
                ),
            ];
            emit(labels, visit, &measured);
        }
        for (name, counters) in self.protocols.by_protocol() {
            counters.visit(&[("protocol", name)], visit);
        }
    }
}

impl Rx<'_> {
    /// Runs expired timers.
    pub fn step(&mut self) {
        let now = self.tx.now;
        self.step_neighbours();
        self.step_interfaces();
        self.step_reassembly();
        self.step_pings();
        for interface in self.tx.stack.dhcp.due_interfaces(now).iter().flatten() {
            self.step_dhcp(*interface, rayos_dhcp::DhcpInput::Timer);
        }
        self.tx.stack.firewall.step(now);
    }

    fn step_neighbours(&mut self) {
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

    fn step_interfaces(&mut self) {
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

    fn step_reassembly(&mut self) {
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

    fn step_pings(&mut self) {
        let now = self.tx.now;
        while let Some(due) = self.tx.stack.pings.next_due(now) {
            if let Err(error) = self.tx.send_echo(&due) {
                let reason = Unreachable::from_send_error(error);
                self.tx.stack.pings.on_send_failed(&due, reason);
            }
        }
    }
}
