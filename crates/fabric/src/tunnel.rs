//! Overlay tunnels: VXLAN (RFC 7348), optionally encrypted.
//!
//! Invariants: only frames from known peers are accepted; they are never relayed to another peer; only frames from a
//! NIC are decapsulated, so nested VXLAN is payload.

use super::headers::{ETHERNET_BYTES, FrameHeaders, FrameKey, IPV4, Mac, UDP_BYTES};
use super::packet::FabricPacket;
use super::queues::QUEUE_MARKS;
use super::rewrite::{DATAGRAM_HEADERS_BYTES, set_dscp, write_datagram_headers};
use super::router::ipv4;
use super::switch::{PortKind, PortPeer, Switch};
use super::{ControlPlane, Fabric, FabricDrop, OVERLAY_PEERS_MAX};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddrV4};
use rayos_base::network_port::{ChecksumStatus, Offload};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_ip::nics::NIC_COUNT;
use rayos_ip::tx::TxPath;
use serde::{Deserialize, Serialize};

const VXLAN_PORT: u16 = 4789;
/// The UDP port for encrypted frames. They are not standard VXLAN, so they do not use the VXLAN port.
const ENCRYPTED_PORT: u16 = 7078;
const VXLAN_BYTES: usize = 8;
const HAS_VNI: u8 = 8;
const OUTER_HEADER_BYTES: usize = DATAGRAM_HEADERS_BYTES + VXLAN_BYTES;
/// The size of the trailer that encryption appends to a frame.
pub const CIPHER_TRAILER_BYTES: usize = 24;
pub const ALL_PEERS: u8 = u8::MAX - 1;
/// The maximum number of hosts that a node announces. Peers learn about any other hosts from their traffic.
const ANNOUNCED_HOSTS_MAX: usize = 64;

/// Encryption between this node and one peer. `bytes` holds a frame followed by a trailer of `CIPHER_TRAILER_BYTES`.
pub trait TunnelCipher {
    /// Encrypts in place. Frames with the same `queue` are sent in order.
    fn seal(&mut self, queue: u8, bytes: &mut [u8]);
    /// Decrypts in place; `None` if the frame was forged, modified or replayed.
    fn open(&mut self, bytes: &mut [u8]) -> Option<()>;
}

/// A host of an overlay, as its node announces it.
#[derive(Clone, Serialize, Deserialize)]
pub struct OverlayHost {
    vlan: u16,
    mac: [u8; 6],
    name: Option<(String, [u8; 4])>,
}

pub struct OverlayPeer {
    pub address: Ipv4Addr,
    /// The peer's node number, or `None` if the peer was added by a command.
    pub node: Option<u8>,
    pub cipher: Option<Box<dyn TunnelCipher>>,
    pub hosts: Vec<OverlayHost>,
}

pub struct Tunnel {
    pub port: usize,
    pub vni: u32,
    pub is_encrypted: bool,
    /// The peers, keyed by the index that the MAC table and the flow cache use.
    pub peers: SortedMap<u8, OverlayPeer>,
}

impl Tunnel {
    const fn seal_bytes(&self) -> usize {
        if self.is_encrypted {
            CIPHER_TRAILER_BYTES
        } else {
            0
        }
    }

    pub(super) const fn overhead_bytes(&self) -> usize {
        OUTER_HEADER_BYTES + self.seal_bytes()
    }

    const fn udp_port(&self) -> u16 {
        if self.is_encrypted {
            ENCRYPTED_PORT
        } else {
            VXLAN_PORT
        }
    }

    /// Finds or adds the peer with this address; `None` if the table is full.
    pub fn add_peer(
        &mut self,
        address: Ipv4Addr,
        node: Option<u8>,
    ) -> Option<(u8, &mut OverlayPeer)> {
        let known = self
            .peers
            .iter()
            .find(|(_, it)| it.address == address)
            .map(|(number, _)| *number);
        let number = known
            .or_else(|| (0..OVERLAY_PEERS_MAX as u8).find(|it| !self.peers.contains_key(it)))?;
        let new = OverlayPeer {
            address,
            node,
            cipher: None,
            hosts: Vec::new(),
        };
        Some((number, self.peers.entry(number).or_insert(new)))
    }

    pub(super) fn find(&self, host: &str) -> Option<Ipv4Addr> {
        let hosts = self.peers.values().flat_map(|it| &it.hosts);
        let mut names = hosts.flat_map(|it| &it.name);
        names.find_map(|(name, ip)| name.eq_ignore_ascii_case(host).then_some((*ip).into()))
    }
}

impl Fabric {
    /// The overlays, with the numbers of their networks.
    pub fn tunnels(&self) -> impl Iterator<Item = (usize, &Tunnel)> {
        self.networks()
            .filter_map(|(network, it)| Some((network, it.tunnel.as_ref()?)))
    }

    /// The overlay's hosts that are attached to this node.
    pub fn local_overlay_hosts(&self, network: usize) -> Vec<OverlayHost> {
        let switch = &self.switches[network];
        let workloads = self
            .members(network)
            .filter(|(_, it)| it.kind == PortKind::Workload);
        let workloads = workloads.filter_map(|(_, it)| it.settings.untagged.zip(it.mac));
        let learned = switch
            .addresses
            .entries
            .iter()
            .filter(|(_, (at, _))| at.index() < NIC_COUNT);
        let leases = switch.gateway.as_ref().and_then(|it| it.leases.as_ref());
        let host = |(vlan, mac): (u16, Mac)| OverlayHost {
            vlan,
            mac: mac.bytes(),
            name: leases
                .and_then(|it| it.lease_of(mac))
                .map(|(address, it)| (it.name.clone(), address.octets())),
        };
        workloads
            .chain(learned.map(|(key, _)| *key))
            .take(ANNOUNCED_HOSTS_MAX)
            .map(host)
            .collect()
    }

    /// Handles another node's announcement of its hosts in an overlay.
    pub fn on_hosts_announced(
        &mut self,
        now: Instant,
        network: usize,
        (node, address): (u8, Ipv4Addr),
        mut hosts: Vec<OverlayHost>,
    ) -> Option<&mut OverlayPeer> {
        let Switch {
            tunnel, addresses, ..
        } = &mut self.switches[network];
        let port = tunnel.as_ref()?.port;
        let (number, peer) = tunnel.as_mut()?.add_peer(address, Some(node))?;
        hosts.truncate(ANNOUNCED_HOSTS_MAX);
        for host in &hosts {
            let mac = Mac::from_bytes(host.mac);
            let key = (host.vlan, mac);
            // Only a host's first announcement may override a learned MAC table entry. Later ones may be stale, because
            // a node keeps announcing a host that has moved away unnoticed.
            let is_new = !peer.hosts.iter().any(|it| it.mac == host.mac);
            if !mac.is_multicast() && (is_new || !addresses.entries.contains_key(&key)) {
                let has_moved = addresses.learn(now, key, PortPeer::with_peer(port, number));
                if has_moved {
                    self.flows.invalidate();
                }
            }
        }
        peer.hosts = hosts;
        Some(peer)
    }

    /// Removes the peers for which `is_gone(vni, peer)` is true.
    pub fn remove_peers(&mut self, is_gone: impl Fn(u32, &OverlayPeer) -> bool) {
        for switch in &mut self.switches {
            let Some(tunnel) = &mut switch.tunnel else {
                continue;
            };
            for (number, _) in tunnel.peers.extract_if(.., |_, it| is_gone(tunnel.vni, it)) {
                let gone = PortPeer::with_peer(tunnel.port, number);
                switch.addresses.remove_if(|at, _| at == gone);
                self.flows.invalidate();
            }
        }
    }

    /// Strips the outer headers and returns the tunnel port and peer that sent the frame.
    pub fn decapsulate(
        &mut self,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
    ) -> Result<PortPeer, FabricDrop> {
        let frame = &mut packet.frame;
        let tuple = headers.key.tuple();
        let vni = match *headers.datagram(frame) {
            [flags, _, _, _, a, b, c, _, ..] if flags & HAS_VNI != 0 => {
                u32::from_be_bytes([0, a, b, c])
            }
            _ => return Err(FabricDrop::Malformed),
        };

        let mut tunnels = self.switches.iter_mut().filter_map(|it| it.tunnel.as_mut());
        let tunnel = tunnels
            .find(|it| (it.vni, it.udp_port()) == (vni, tuple.to.port()))
            .ok_or(FabricDrop::UnknownPeer)?;
        let (number, peer) = tunnel
            .peers
            .iter_mut()
            .find(|(_, it)| it.address == *tuple.from.ip())
            .ok_or(FabricDrop::UnknownPeer)?;

        frame.truncate(headers.end);
        frame.trim_front((headers.transport + UDP_BYTES + VXLAN_BYTES) as u8);
        frame.checksums = ChecksumStatus::Unchecked;

        if tunnel.is_encrypted {
            let cipher = peer.cipher.as_mut().ok_or(FabricDrop::Forged)?;
            cipher.open(frame.bytes_mut()).ok_or(FabricDrop::Forged)?;
            frame.truncate(frame.len() - CIPHER_TRAILER_BYTES);
            frame.pending = Offload::None;
        }
        Ok(PortPeer::with_peer(tunnel.port, *number))
    }
}

impl ControlPlane<'_> {
    pub(super) fn is_tunnelled(&self, interface: usize, key: &FrameKey) -> bool {
        let own = self.stack.interfaces.get(interface);
        self.fabric
            .tunnels()
            .any(|(_, it)| Some(it.udp_port()) == key.udp_port())
            && own.is_some_and(|it| it.has_address((*key.tuple().to.ip()).into()))
    }

    pub fn encapsulate(
        &mut self,
        network: usize,
        packet: &mut FabricPacket,
    ) -> Result<TxPath, FabricDrop> {
        let FabricPacket {
            frame, metadata, ..
        } = packet;

        let peer = self.fabric.switches[network]
            .tunnel
            .as_ref()
            .and_then(|it| it.peers.get(&metadata.peer));
        let address = peer.ok_or(FabricDrop::UnknownPeer)?.address;
        let path = self
            .path_to(address, None)
            .filter(|it| self.fabric.gateway_at(it.interface).is_none());
        let path = path.ok_or(FabricDrop::NoRoute)?;

        let tunnel = self.fabric.switches[network].tunnel.as_mut();
        let tunnel = tunnel.ok_or(FabricDrop::NoRoute)?;
        if frame.len() + tunnel.overhead_bytes() > ETHERNET_BYTES + path.mtu {
            return Err(FabricDrop::TooLarge);
        }

        frame
            .grow(OUTER_HEADER_BYTES as u8, tunnel.seal_bytes())
            .ok_or(FabricDrop::TooLarge)?;
        let bytes = frame.bytes_mut();

        // Varying the source port spreads flows over paths. Encrypted tunnels use a fixed port instead, to hide their
        // flows and avoid reordering.
        let mut source = SocketAddrV4::new(
            ipv4(path.source).ok_or(FabricDrop::NoRoute)?,
            0xc000 | metadata.flow.hash as u16,
        );
        if tunnel.is_encrypted {
            let cipher = tunnel
                .peers
                .get_mut(&metadata.peer)
                .and_then(|it| it.cipher.as_mut());
            cipher
                .ok_or(FabricDrop::UnknownPeer)?
                .seal(metadata.queue, &mut bytes[OUTER_HEADER_BYTES..]);
            source.set_port(ENCRYPTED_PORT);
        }

        let vxlan = u64::from(HAS_VNI) << 56 | u64::from(tunnel.vni) << 8;
        bytes[DATAGRAM_HEADERS_BYTES..OUTER_HEADER_BYTES].copy_from_slice(&vxlan.to_be_bytes());
        write_datagram_headers(bytes, source, SocketAddrV4::new(address, tunnel.udp_port()));
        set_dscp(
            &mut bytes[ETHERNET_BYTES..],
            IPV4,
            QUEUE_MARKS[usize::from(metadata.queue)].dscp,
        );
        Ok(path)
    }
}
