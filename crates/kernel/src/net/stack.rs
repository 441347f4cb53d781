//! The state of the stack below TCP.

use super::conflict::AddressDefence;
use super::counters::{DropReason, ProtocolStats};
use super::fabric::FabricHandoff;
use super::floating::FloatingAddresses;
use super::interface::{Interfaces, LOOPBACK};
use super::neighbours::NeighbourCache;
use super::nics::Nics;
use super::path_mtu::PathMtuCache;
use super::ping::Pings;
use super::reassembly::Reassembly;
use super::routes::RouteTable;
use super::rx::Rx;
use super::scatter_gather::ScatterGather;
use super::tx::Tx;
use super::udp::Udp;
use super::vm_nics::VmNics;
use crate::handlers::DeviceHandlers;
use crate::net::limits::{
    DATAGRAM_BYTES_MAX, ICMP_ERRORS_PER_S, LOOPBACK_FRAME_BYTES, LOOPBACK_FRAMES_MAX,
    REASSEMBLIES_MAX,
};
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_dhcp::{DhcpClients, DhcpOutputs};
use rayos_firewall::Firewall;
use rayos_socket::packet::Direction;
use rayos_socket::packet_buffer::{PacketBuffer, PacketPool, PacketPools};
use rayos_tcp::Tcp;

use alloc::boxed::Box;
use alloc::collections::VecDeque;

pub const ETHERNET_HEADER_BYTES: usize = 14;
/// Long buffers that reassembly cannot use, reserved for fragmenting outgoing datagrams.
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
    /// Scratch space, empty between steps; too large for the call stack.
    pub dhcp_outputs: Box<DhcpOutputs>,
    pub pings: Box<Pings>,
    pub firewall: Firewall,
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
    /// Preallocates all memory. The seed must be secret.
    pub fn new(seed: u64, memory_bytes: u64) -> Self {
        let mut prng = Prng::new(seed);
        let mut firewall = Firewall::new(prng.next_u64(), memory_bytes);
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
                Direction::In => interface.counters.received_drops.count(reason),
                Direction::Out => interface.counters.sent_drops.count(reason),
            }
        }
    }

    pub const fn identification(&mut self) -> u32 {
        self.next_identification = self.next_identification.wrapping_add(1);
        self.next_identification
    }
}
