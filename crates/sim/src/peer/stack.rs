//! smoltcp's interface and its TCP sockets, driven by the clock of a world.

use super::device::PortDevice;
use crate::segment::Segment;
use crate::world::Host;
use rayos_base::invariant;
use rayos_base::time::{Duration, Instant};
use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::socket::tcp;
use smoltcp::time::Instant as PeerInstant;
use smoltcp::wire::{
    ArpOperation, ArpPacket, ArpRepr, EthernetAddress, EthernetFrame, EthernetProtocol, IpCidr,
};
use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The first ephemeral port.
const PORTS_START: u16 = 49_152;
/// Time between an application's calls into the stack.
const CALL_TIME: Duration = Duration::from_micros(1);
/// The shortest Ethernet frame, without its checksum.
const FRAME_BYTES_MIN: usize = 60;

thread_local! {
    /// The clock for TCP timestamps. smoltcp reads it through a plain function, so it cannot be a field of `Peer`.
    static CLOCK_MS: Cell<u32> = const { Cell::new(0) };
}

pub struct Peer {
    device: PortDevice,
    interface: Interface,
    sockets: SocketSet<'static>,
    now: Instant,
    next_port: u16,
}

impl Peer {
    /// Creates a host. The same seed always gives the same TCP sequence numbers.
    pub fn new(segment: &Segment, seed: u64, addresses: &[(IpAddr, u8)], mtu: usize) -> Self {
        let port = segment.add_port("peer");
        let hardware_address = EthernetAddress(port.hardware_address());
        let mut device = PortDevice { port, mtu };
        let mut config = Config::new(hardware_address.into());
        config.random_seed = seed;
        let mut interface = Interface::new(config, &mut device, PeerInstant::ZERO);
        interface.update_ip_addrs(|own| {
            let addresses = addresses.iter();
            own.extend(addresses.map(|(address, prefix)| IpCidr::new((*address).into(), *prefix)));
        });
        Self {
            device,
            interface,
            sockets: SocketSet::new(Vec::new()),
            now: Instant::ZERO,
            next_port: PORTS_START,
        }
    }

    /// Creates a host with the address `10.77.0.<number>/24`.
    pub fn on_lan(segment: &Segment, seed: u64, number: u8) -> Self {
        Self::new(segment, seed, &[([10, 77, 0, number].into(), 24)], 1500)
    }

    /// Connects with a default socket.
    pub fn dial(&mut self, remote: impl Into<SocketAddr>, buffer_bytes: usize) -> SocketHandle {
        let buffer = || tcp::SocketBuffer::new(vec![0; buffer_bytes]);
        self.connect(tcp::Socket::new(buffer(), buffer()), remote.into())
    }

    /// Refreshes the neighbour cache. smoltcp ignores the announcement of an address that has moved, and sends only
    /// one request a second, which a dead neighbour can use up.
    pub(crate) fn send_arp_request(&mut self, target: Ipv4Addr) {
        let own = EthernetAddress(self.device.port.hardware_address());
        let request = ArpRepr::EthernetIpv4 {
            operation: ArpOperation::Request,
            source_hardware_addr: own,
            source_protocol_addr: self.interface.ipv4_addr().unwrap_or(Ipv4Addr::UNSPECIFIED),
            target_hardware_addr: EthernetAddress::BROADCAST,
            target_protocol_addr: target,
        };
        let mut frame = EthernetFrame::new_unchecked([0_u8; FRAME_BYTES_MIN]);
        frame.set_src_addr(own);
        frame.set_dst_addr(EthernetAddress::BROADCAST);
        frame.set_ethertype(EthernetProtocol::Arp);
        request.emit(&mut ArpPacket::new_unchecked(frame.payload_mut()));
        self.device.port.send(&frame.into_inner());
    }

    /// The host's port index on its segment.
    pub const fn port_index(&self) -> usize {
        self.device.port.index()
    }

    pub fn connect(
        &mut self,
        mut socket: tcp::Socket<'static>,
        remote: SocketAddr,
    ) -> SocketHandle {
        let local = self.next_port;
        self.next_port = local.checked_add(1).unwrap_or(PORTS_START);
        let started = socket.connect(self.interface.context(), remote, local);
        invariant!(started.is_ok(), "the peer has no address for {remote}");
        self.sockets.add(socket)
    }

    /// Listens for one connection. The listening socket becomes that connection's socket.
    pub fn listen(&mut self, mut socket: tcp::Socket<'static>, port: u16) -> SocketHandle {
        let started = socket.listen(port);
        invariant!(started.is_ok(), "the peer cannot listen on port {port}");
        self.sockets.add(socket)
    }

    pub fn remove(&mut self, handle: SocketHandle) {
        self.sockets.remove(handle);
    }

    pub fn socket(&mut self, handle: SocketHandle) -> &mut tcp::Socket<'static> {
        self.sockets.get_mut(handle)
    }

    /// Returns the current time in milliseconds, for use in TCP timestamps.
    pub fn timestamp() -> u32 {
        CLOCK_MS.get()
    }
}

impl Host for Peer {
    fn poll(&mut self, now: Instant) {
        self.now = now;
        self.device.port.advance(now);
        CLOCK_MS.set((now.as_nanos() / 1_000_000) as u32);
        self.interface
            .poll(peers_time(now), &mut self.device, &mut self.sockets);
    }

    fn next_event(&mut self) -> Option<Instant> {
        let due = self.interface.poll_at(peers_time(self.now), &self.sockets);
        let due = due.map(|at| Instant::from_nanos(at.total_micros() as u64 * 1000));
        // Newly written data is due immediately, but time must still advance.
        let due = due.map(|at| at.max(self.now + CALL_TIME));
        due.into_iter().chain(self.device.port.next_event()).min()
    }
}

fn peers_time(now: Instant) -> PeerInstant {
    PeerInstant::from_micros((now.as_nanos() / 1000) as i64)
}
