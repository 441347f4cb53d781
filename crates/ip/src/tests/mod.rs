//! Tests that inject frames into the stack and check what it sends.

mod attacks;
mod flows;
mod fuzz;
mod golden;
mod routers;
mod unreachable;
mod uplink;
mod vm_nics;

use crate::handoff::FramePool;
use crate::interface::{AddressConfig, AddressSource, NicLinks};
use crate::nics::{FrameAdmission, Nics};
use crate::ping::{PingRequest, PingView};
use crate::rx::Rx;
use crate::stack::Stack;
use crate::tx::{Hop, Tx};
use crate::uplink::UplinkChoice;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::buffer::Buffer;
use rayos_base::fixed::Full;
use rayos_base::metric::Usage;
use rayos_base::network_port::{ChecksumStatus, Frame, NetworkPort, NicCounters, NicInfo, Offload};
use rayos_base::oneshot::{self, Receiver};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::limits::DHCP_CLIENTS_MAX;
use rayos_dhcp::{DhcpInput, DhcpMessage, DhcpMessageType};
use rayos_firewall::{Rule, Verdict};
use rayos_tcp::Tcp;
use std::boxed::Box;
use std::collections::VecDeque;
use std::vec::Vec;

pub(super) const OWN_MAC: [u8; 6] = [0x52, 0x54, 0, 0, 0, 1];
pub(super) const PEER_MAC: [u8; 6] = [0x52, 0x54, 0, 0, 0, 2];
pub(super) const OWN_IP: [u8; 4] = [10, 0, 0, 1];
pub(super) const PEER_IP: [u8; 4] = [10, 0, 0, 2];

/// The NIC's buffer count, similar to a real device's.
const FRAMES: usize = 600;
const FRAME_BYTES: usize = 2048;

#[test]
fn a_tenant_interface_without_a_dhcp_client_is_not_added() {
    let mut rig = Rig::new();
    for number in 1..=DHCP_CLIENTS_MAX + 1 {
        let tenant = Tenant::all().nth(number).unwrap();
        let added = rig.add_tenant_interface(tenant);
        let exists = rig
            .stack
            .interfaces
            .find(&std::format!("eth0t{tenant}"))
            .is_some();
        assert_eq!([added.is_ok(), exists], [number <= DHCP_CLIENTS_MAX; 2]);
    }
}

#[test]
fn the_gateway_of_a_lease_is_the_last_name_server_unless_others_are_configured() {
    let mut rig = Rig::new();
    let index = rig.add_tenant_interface(Tenant::new(1).unwrap()).unwrap();
    let server = Ipv4Addr::new(10, 0, 0, 53);
    let gateway = Ipv4Addr::from(PEER_IP);
    let mut ack = DhcpMessage::new(DhcpMessageType::Ack, 0, rig.stack.interfaces[index].mac.0);
    ack.your_address = Ipv4Addr::new(10, 0, 0, 9);
    ack.server = Some(gateway);
    ack.lease_seconds = Some(3600);
    ack.parameters.routers.push(gateway).unwrap();
    ack.parameters.name_servers.push(server).unwrap();
    let mut saved = [0; 600];
    ack.emit(&mut saved).unwrap();
    let input = DhcpInput::Restore {
        saved: &saved,
        age: Duration::ZERO,
    };
    rig.rx().step_dhcp(index, input);

    assert_eq!(rig.stack.name_servers(&[])[..], [server, gateway]);
    assert_eq!(rig.stack.name_servers(&[server.into()])[..], [server]);
}

#[test]
fn a_tenant_has_one_interface_on_a_port() {
    let mut rig = Rig::new();
    let tenant = Tenant::new(1).unwrap();
    let mut add = || rig.add_tenant_interface(tenant);
    let first = add().unwrap();
    assert_eq!(add(), Ok(first));
}

#[test]
fn a_node_on_the_link_is_reached_without_the_router_until_it_moves() {
    let mut rig = Rig::new();
    let address = IpAddr::from([192, 168, 1, 7]);
    let hop = |rig: &mut Rig| {
        rig.tx()
            .path(Tenant::KERNEL, None, address, None)
            .unwrap()
            .hop
    };
    rig.stack.add_link_peer(2, 1, address);
    assert_eq!(hop(&mut rig), Hop::Neighbour(address));
    rig.stack.add_link_peer(2, 1, [10, 0, 0, 7].into());
    assert_eq!(hop(&mut rig), Hop::Neighbour(PEER_IP.into()));
}

#[test]
fn the_former_owner_of_a_node_s_new_address_is_forgotten() {
    let mut rig = Rig::with_peer();
    rig.stack.add_link_peer(2, 1, PEER_IP.into());
    assert_eq!(rig.stack.neighbours.iter().count(), 0);
    rig.introduce_peer();
    rig.stack.add_link_peer(2, 1, PEER_IP.into());
    assert_eq!(rig.stack.neighbours.iter().count(), 1);
}

#[test]
fn a_removed_interface_keeps_no_container_address() {
    let mut rig = Rig::new();
    let address = IpAddr::from([10, 88, 0, 2]);
    rig.stack.interfaces[1].floating.push(address);
    assert!(rig.stack.is_local_address(address));
    rig.stack.interfaces.remove(1);
    assert!(!rig.stack.is_local_address(address));
}

pub(super) struct TestPort {
    facts: NicInfo,
    free: Vec<&'static mut [u8]>,
    pub incoming: VecDeque<Vec<u8>>,
    pub sent: Vec<(Vec<u8>, Offload)>,
    pub are_checksums_trusted: bool,
}

impl TestPort {
    fn new() -> Self {
        let fresh = || &mut *Box::leak(std::vec![0xa5; FRAME_BYTES].into_boxed_slice());
        Self {
            facts: NicInfo {
                name: "eth0",
                hardware_address: OWN_MAC,
                is_link_up: true,
                mtu: 1500,
                has_checksum_offload: false,
                tso_bytes_max: 0,
                ..NicInfo::default()
            },
            free: (0..FRAMES).map(|_| fresh()).collect(),
            incoming: VecDeque::new(),
            sent: Vec::new(),
            are_checksums_trusted: false,
        }
    }

    fn frame(&mut self, bytes: usize) -> Option<Frame> {
        let memory = self.free.pop()?;
        memory.fill(0xa5);
        Some(Frame::new(Buffer::new(memory, 0), 0..bytes))
    }
}

impl NetworkPort for TestPort {
    fn info(&self) -> NicInfo {
        self.facts
    }

    fn receive(&mut self) -> Option<Frame> {
        let bytes = self.incoming.pop_front()?;
        let mut frame = self.frame(bytes.len())?;
        frame.bytes_mut().copy_from_slice(&bytes);
        if self.are_checksums_trusted {
            frame.checksums = ChecksumStatus::Trusted;
        }
        Some(frame)
    }

    fn recycle(&mut self, frame: Frame) {
        self.free.push(frame.into_buffer().into_bytes());
        assert!(self.free.len() <= FRAMES);
    }

    fn take_frame(&mut self, bytes: usize) -> Option<Frame> {
        self.frame(bytes)
    }

    fn transmit(&mut self, frame: Frame, offload: Offload) {
        self.sent.push((frame.bytes().to_vec(), offload));
        self.recycle(frame);
    }

    fn flush(&mut self) {}

    fn counters(&self) -> NicCounters {
        NicCounters::default()
    }
}

impl Nics for TestPort {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        (index == 0).then_some(self as &mut dyn NetworkPort)
    }
}

struct AdmitAll;

impl FrameAdmission for AdmitAll {
    fn admit_received(&mut self, _: Instant, _: Tenant, _: &[u8]) -> bool {
        true
    }

    fn admit_sent(&mut self, _: Instant, _: Tenant, _: &[u8]) -> bool {
        true
    }

    fn admit_gathered(&mut self, _: Instant, _: Tenant, _: usize, _: u16) -> bool {
        true
    }
}

struct EmptyPool;

impl FramePool for EmptyPool {
    fn take(&mut self, _: usize) -> Option<Frame> {
        None
    }

    fn put(&mut self, _: Frame) {
        panic!("the frame is not from this pool");
    }

    fn used_count(&self) -> usize {
        0
    }

    fn shrink(&mut self) {}
}

pub(super) struct Rig {
    pub stack: Box<Stack>,
    pub tcp: Box<Tcp>,
    pub links: NicLinks,
    pub port: TestPort,
    admission: AdmitAll,
    pub now: Instant,
    /// Whether the last tick left frames in the port.
    has_more: bool,
}

impl Rig {
    /// Creates a stack with the address 10.0.0.1. Its firewall allows everything, and IPv6 duplicate address detection
    /// has finished.
    pub(super) fn new() -> Self {
        Self::with_nic_info(|_| {})
    }

    /// Like `new`, with the peer in the neighbour cache.
    pub(super) fn with_peer() -> Self {
        let mut rig = Self::new();
        rig.introduce_peer();
        rig
    }

    pub(super) fn with_nic_info(change: impl FnOnce(&mut NicInfo)) -> Self {
        let seed = u64::from_le_bytes([7; 8]);
        let flows = rayos_firewall::FlowLimits {
            total: 2048,
            per_tenant: 128,
        };
        let config = AddressConfig {
            uplink: UplinkChoice::Auto,
            address: AddressSource::Fixed {
                address: OWN_IP.into(),
                prefix: 24,
            },
            gateway: Some(Ipv4Addr::from(PEER_IP)),
            lan: None,
        };

        let mut rig = Self {
            stack: Box::new(Stack::new(seed, flows, Box::new(EmptyPool))),
            tcp: Box::new(Tcp::new([7; 16], 1 << 20)),
            links: NicLinks::new(config),
            port: TestPort::new(),
            admission: AdmitAll,
            has_more: false,
            now: Instant::from_nanos(1_000_000_000),
        };
        change(&mut rig.port.facts);

        // Allow everything, so that tests exercise the stack rather than the firewall.
        let firewall = &mut rig.stack.firewall;
        firewall
            .add_rule(Rule::catch_all(Verdict::Allow), None)
            .unwrap();

        rig.run_for(Duration::from_secs(20));
        rig.port.sent.clear();
        rig
    }

    pub(super) fn tick(&mut self) {
        let mut rx = self
            .stack
            .rx(&mut self.tcp, self.now, &mut self.port, &mut self.admission);
        self.links.poll(&mut rx);
        self.has_more = rx.receive_from_nics();
        rx.receive_from_loopback();
        rx.step();
        rx.tx.stack.pings.report_finished();
        rx.tcp.transmit(self.now, &mut rx.tx);
    }

    fn next_deadline(&self) -> Option<Instant> {
        if self.has_more {
            return Some(self.now);
        }
        let deadlines = [self.stack.next_deadline(), self.tcp.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn add_tenant_interface(&mut self, tenant: Tenant) -> Result<usize, Full> {
        let mut rx = self
            .stack
            .rx(&mut self.tcp, self.now, &mut self.port, &mut self.admission);
        self.links.add_tenant_interface(&mut rx, 0, tenant)
    }

    pub(super) fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        self.tick();
        while let Some(next) = self.next_deadline() {
            let next = next.max(self.now + Duration::from_micros(1));
            if next >= end {
                break;
            }
            self.now = next;
            self.tick();
        }
        self.now = end;
        self.tick();
    }

    /// Receives a frame, runs a tick and returns the frames sent.
    pub(super) fn inject(&mut self, frame: &[u8]) -> Vec<Vec<u8>> {
        self.port.incoming.push_back(frame.to_vec());
        self.tick();
        self.take_sent()
    }

    /// Starts a ping, which runs until it ends or the receiver is dropped.
    pub(super) fn ping(&mut self, target: impl Into<IpAddr>) -> Receiver<PingView> {
        let (reply, result) = oneshot::channel();
        let request = PingRequest::new(target.into());
        self.stack.pings.start(self.now, request, reply).unwrap();
        result
    }

    /// Whether the stack sends nothing in response to the frame.
    pub(super) fn ignores(&mut self, frame: &[u8]) -> bool {
        self.inject(frame).is_empty()
    }

    pub(super) fn take_sent(&mut self) -> Vec<Vec<u8>> {
        let sent = core::mem::take(&mut self.port.sent);
        sent.into_iter().map(|(bytes, _)| bytes).collect()
    }

    pub(super) fn tx(&mut self) -> Tx<'_> {
        self.rx().tx
    }

    pub(super) fn rx(&mut self) -> Rx<'_> {
        self.stack
            .rx(&mut self.tcp, self.now, &mut self.port, &mut self.admission)
    }

    /// Adds the peer to the neighbour cache with an ARP request.
    pub(super) fn introduce_peer(&mut self) {
        let request = arp(1, PEER_MAC, PEER_IP, OWN_IP);
        assert_eq!(self.inject(&request).len(), 1);
    }

    #[track_caller]
    pub(super) fn assert_no_leaks(&self) {
        let in_use = self.in_use();
        assert!(in_use.iter().all(|(_, used)| *used == 0), "{in_use:?}");
    }

    /// The usage of each pool that incoming frames can consume.
    pub(super) fn in_use(&self) -> Vec<(&'static str, u64)> {
        let mut list = std::vec![("FRAMES", (FRAMES - self.port.free.len()) as u64)];
        self.stack.visit_usages(&mut |usage: &Usage| {
            if matches!(
                usage.name,
                "REASSEMBLIES_MAX" | "UDP_HELD_MAX" | "LOOPBACK_FRAMES_MAX" | "PINGS_MAX"
            ) {
                list.push((usage.name, usage.used.unwrap_or_default()));
            }
        });
        let long = self.stack.pools.long.used() as u64;
        list.push(("LONG", long));
        list
    }
}

pub(super) const TENANT: Tenant = Tenant::KERNEL;

pub(super) fn ethernet(to: [u8; 6], from: [u8; 6], kind: u16, payload: &[u8]) -> Vec<u8> {
    [&to[..], &from, &kind.to_be_bytes(), payload].concat()
}

pub(super) fn arp(operation: u8, from: [u8; 6], source: [u8; 4], target: [u8; 4]) -> Vec<u8> {
    let head = [0, 1, 8, 0, 6, 4, 0, operation];
    let packet = [&head[..], &from, &source, &[0; 6], &target].concat();
    ethernet([0xff; 6], from, 0x0806, &packet)
}

/// An IPv4 packet to the stack; `fragment` holds the identification, the byte offset and the More Fragments flag.
pub(super) fn ipv4(
    source: [u8; 4],
    protocol: u8,
    fragment: (u16, u16, bool),
    payload: &[u8],
) -> Vec<u8> {
    let (identification, offset, has_more) = fragment;
    let total = (20 + payload.len()) as u16;
    let flags = (offset / 8) | (u16::from(has_more) << 13);
    let words = [0x4500, total, identification, flags].map(u16::to_be_bytes);
    let mut packet = [
        words.as_flattened(),
        &[64, protocol, 0, 0],
        &source,
        &OWN_IP,
    ]
    .concat();
    let sum = rayos_socket::checksum::checksum(&packet);
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
    packet.extend_from_slice(payload);
    ethernet(OWN_MAC, PEER_MAC, 0x0800, &packet)
}

/// An unfragmented IPv4 packet from the peer.
pub(super) fn from_peer(protocol: u8, payload: &[u8]) -> Vec<u8> {
    ipv4(PEER_IP, protocol, (0, 0, false), payload)
}

pub(super) fn echo(size: usize) -> Vec<u8> {
    let mut message = std::vec![8, 0, 0, 0, 0x12, 0x34, 0, 1];
    message.extend((0..size).map(|index| index as u8));
    let sum = rayos_socket::checksum::checksum(&message);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    message
}

/// A UDP datagram without a checksum.
pub(super) fn udp(from: u16, to: u16, payload: &[u8]) -> Vec<u8> {
    let header = [from, to, 8 + payload.len() as u16, 0].map(u16::to_be_bytes);
    [header.as_flattened(), payload].concat()
}
