//! The tunnel of an overlay: VXLAN (RFC 7348), sealed if that was asked for.
//!
//! Invariants: only peers are heard; a frame from one peer goes to no other; a frame is
//! unwrapped only where it comes from a card, so VXLAN in VXLAN is payload.

use super::classes::LANE_MARKS;
use super::headers::{ETHERNET_BYTES, FrameKey, Headers, IPV4, Mac, UDP_BYTES};
use super::loss::Loss;
use super::packet::Packet;
use super::path::Path;
use super::port::{Attachment, PortKind};
use super::rewrite::{DATAGRAM_HEAD_BYTES, set_dscp, write_datagram_head};
use super::router::ipv4;
use super::switch::Switch;
use super::{CARDS, Fabric, OVERLAY_PEERS_MAX};
use crate::net::outlet::Leg;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddrV4};
use rayos_base::network_port::{Checksums, Offload};
use rayos_base::time::Instant;
use serde::{Deserialize, Serialize};

const VXLAN_PORT: u16 = 4789;
/// Sealed frames are no VXLAN that others could read.
const SEALED_PORT: u16 = 7078;
const VXLAN_BYTES: usize = 8;
const HAS_VNI: u8 = 8;
const WRAPPING_BYTES: usize = DATAGRAM_HEAD_BYTES + VXLAN_BYTES;
/// What a seal adds behind a frame.
pub const SEAL_BYTES: usize = 24;
pub(super) const ALL_PEERS: u8 = u8::MAX - 1;
/// Hosts that a node tells the others of; they learn the rest from frames.
const HOSTS_TOLD_MAX: usize = 64;

/// Encryption between this node and one peer; `bytes` are a frame and `SEAL_BYTES`.
pub trait Seal {
    /// Frames of one lane stay in order.
    fn seal(&mut self, lane: u8, bytes: &mut [u8]);
    /// `None` for what was forged, changed or replayed.
    fn open(&mut self, bytes: &mut [u8]) -> Option<()>;
}

/// A host of an overlay, as its node announces it.
#[derive(Clone, Serialize, Deserialize)]
pub struct OverlayHost {
    vlan: u16,
    hardware: [u8; 6],
    name: Option<(String, [u8; 4])>,
}

pub struct OverlayPeer {
    pub address: Ipv4Addr,
    /// `None` for one that a command has named.
    pub node: Option<u8>,
    pub seal: Option<Box<dyn Seal>>,
    pub hosts: Vec<OverlayHost>,
}

pub struct Tunnel {
    pub(super) port: usize,
    pub vni: u32,
    pub is_sealed: bool,
    /// By the numbers that addresses and flows know them by.
    pub peers: BTreeMap<u8, OverlayPeer>,
}

impl Tunnel {
    const fn seal_bytes(&self) -> usize {
        if self.is_sealed { SEAL_BYTES } else { 0 }
    }

    pub(super) const fn overhead_bytes(&self) -> usize {
        WRAPPING_BYTES + self.seal_bytes()
    }

    const fn udp_port(&self) -> u16 {
        if self.is_sealed {
            SEALED_PORT
        } else {
            VXLAN_PORT
        }
    }

    /// The peer with this address, which is added if there is room.
    pub(super) fn add_peer(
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
            seal: None,
            hosts: Vec::new(),
        };
        Some((number, self.peers.entry(number).or_insert(new)))
    }

    pub(super) fn find(&self, host: &str) -> Option<Ipv4Addr> {
        let mut names = self
            .peers
            .values()
            .flat_map(|it| &it.hosts)
            .flat_map(|it| &it.name);
        Some(
            names
                .find(|(name, _)| name.eq_ignore_ascii_case(host))?
                .1
                .into(),
        )
    }
}

impl Fabric {
    /// The overlays, with the numbers of their networks.
    pub fn tunnels(&self) -> impl Iterator<Item = (usize, &Tunnel)> {
        self.networks()
            .filter_map(|(network, it)| Some((network, it.tunnel.as_ref()?)))
    }

    /// The hosts of an overlay that are behind this node.
    pub fn hosts_of(&self, network: usize) -> Vec<OverlayHost> {
        let switch = &self.switches[network];
        let workloads = self
            .members(network)
            .filter(|(_, it)| it.kind == PortKind::Workload);
        let workloads = workloads.filter_map(|(_, it)| it.settings.untagged.zip(it.hardware));
        let learned = switch
            .addresses
            .all
            .iter()
            .filter(|(_, (at, _))| at.index() < CARDS);
        let leases = switch.gateway.as_ref().and_then(|it| it.leases.as_ref());
        let host = |(vlan, hardware): (u16, Mac)| OverlayHost {
            vlan,
            hardware: hardware.bytes(),
            name: leases
                .and_then(|it| it.of(hardware))
                .map(|(address, it)| (it.name.clone(), address.octets())),
        };
        workloads
            .chain(learned.map(|(key, _)| *key))
            .take(HOSTS_TOLD_MAX)
            .map(host)
            .collect()
    }

    /// Another node takes part in an overlay, with these hosts.
    pub fn on_announced(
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
        hosts.truncate(HOSTS_TOLD_MAX);
        for host in &hosts {
            let key = (host.vlan, Mac::of(host.hardware));
            // A node goes on announcing a host that has left it silently, so only news overrule frames.
            let is_news = !peer.hosts.iter().any(|it| it.hardware == host.hardware);
            if !key.1.is_group()
                && (is_news || !addresses.all.contains_key(&key))
                && addresses.learn(now, key, Attachment::behind(port, number))
            {
                self.flows.invalidate();
            }
        }
        peer.hosts = hosts;
        Some(peer)
    }

    /// Removes peers, each of which is shown with its overlay's VNI.
    pub fn remove_peers(&mut self, is_gone: impl Fn(u32, &OverlayPeer) -> bool) {
        for Switch {
            tunnel, addresses, ..
        } in &mut self.switches
        {
            let Some(Tunnel {
                port, vni, peers, ..
            }) = tunnel
            else {
                continue;
            };
            peers.retain(|number, peer| {
                let is_gone = is_gone(*vni, peer);
                if is_gone {
                    addresses.forget(|at, _| at == Attachment::behind(*port, *number));
                    self.flows.invalidate();
                }
                !is_gone
            });
        }
    }

    /// Leaves the inner frame, and says where it comes from.
    fn remove_wrapping(
        &mut self,
        headers: &Headers,
        packet: &mut Packet,
    ) -> Result<Attachment, Loss> {
        let (frame, ends) = (&mut packet.frame, headers.key.ends());
        let vni = match *headers.datagram(frame) {
            [flags, _, _, _, a, b, c, _, ..] if flags & HAS_VNI != 0 => {
                u32::from_be_bytes([0, a, b, c])
            }
            _ => return Err(Loss::Malformed),
        };
        let mut tunnels = self.switches.iter_mut().filter_map(|it| it.tunnel.as_mut());
        let tunnel = tunnels
            .find(|it| (it.vni, it.udp_port()) == (vni, ends.to.port()))
            .ok_or(Loss::UnknownPeer)?;
        let (number, peer) = tunnel
            .peers
            .iter_mut()
            .find(|(_, it)| it.address == *ends.from.ip())
            .ok_or(Loss::UnknownPeer)?;
        frame.truncate(headers.end);
        frame.skip((headers.transport + UDP_BYTES + VXLAN_BYTES) as u8);
        frame.checksums = Checksums::Unchecked;
        if tunnel.is_sealed {
            peer.seal
                .as_mut()
                .and_then(|it| it.open(frame.bytes_mut()))
                .ok_or(Loss::Forged)?;
            frame.truncate(frame.len() - SEAL_BYTES);
            frame.pending = Offload::Nothing;
        }
        Ok(Attachment::behind(tunnel.port, *number))
    }
}

impl Path<'_> {
    pub(super) fn is_tunnelled(&self, interface: usize, key: &FrameKey) -> bool {
        let own = self.inlet.out.stack.interfaces.get(interface);
        self.fabric
            .tunnels()
            .any(|(_, it)| Some(it.udp_port()) == key.udp_port())
            && own.is_some_and(|it| it.has_address((*key.ends().to.ip()).into()))
    }

    pub(super) fn leave_tunnel(&mut self, headers: &Headers, mut packet: Packet) {
        match self.fabric.remove_wrapping(headers, &mut packet) {
            Ok(origin) => self.on_packet(origin, packet),
            Err(loss) => self.lose(headers.key.origin.index(), packet, loss),
        }
    }

    pub(super) fn enter_tunnel(&mut self, network: usize, port: usize, mut packet: Packet) {
        if packet.label.peer == ALL_PEERS {
            packet.label.peer = 0;
            while let Some(tunnel) = &self.fabric.switches[network].tunnel
                && let Some((&peer, _)) = tunnel.peers.range(packet.label.peer..).next()
                && let Some(mut copy) = self.copy(&packet)
            {
                (copy.label.peer, packet.label.peer) = (peer, peer + 1);
                self.enter_tunnel(network, port, copy);
            }
            return self.recycle(packet);
        }
        match self.wrap(network, &mut packet) {
            Ok(leg) => {
                // The stack counts what it refuses.
                let _ = self
                    .inlet
                    .out
                    .address(&leg, packet.into_carrier(), Offload::Nothing);
            }
            Err(loss) => self.lose(port, packet, loss),
        }
    }

    fn wrap(&mut self, network: usize, packet: &mut Packet) -> Result<Leg, Loss> {
        let Packet { frame, label, .. } = packet;
        let peer = self.fabric.switches[network]
            .tunnel
            .as_ref()
            .and_then(|it| it.peers.get(&label.peer));
        let address = peer.ok_or(Loss::UnknownPeer)?.address;
        let leg = self
            .leg_to(address, None)
            .filter(|it| self.fabric.gateway_at(it.interface).is_none());
        let (leg, tunnel) = leg
            .zip(self.fabric.switches[network].tunnel.as_mut())
            .ok_or(Loss::NoRoute)?;
        if frame.len() + tunnel.overhead_bytes() > ETHERNET_BYTES + leg.mtu {
            return Err(Loss::TooLarge);
        }
        frame
            .grow(WRAPPING_BYTES as u8, tunnel.seal_bytes())
            .ok_or(Loss::TooLarge)?;
        let bytes = frame.bytes_mut();
        // The source's port spreads flows over paths; sealed ones must neither show nor overtake each other.
        let mut source = SocketAddrV4::new(
            ipv4(leg.source).ok_or(Loss::NoRoute)?,
            0xc000 | label.flow.hash as u16,
        );
        if tunnel.is_sealed {
            let seal = tunnel
                .peers
                .get_mut(&label.peer)
                .and_then(|it| it.seal.as_mut());
            seal.ok_or(Loss::UnknownPeer)?
                .seal(label.lane, &mut bytes[WRAPPING_BYTES..]);
            source.set_port(SEALED_PORT);
        }
        let vxlan = u64::from(HAS_VNI) << 56 | u64::from(tunnel.vni) << 8;
        bytes[DATAGRAM_HEAD_BYTES..WRAPPING_BYTES].copy_from_slice(&vxlan.to_be_bytes());
        write_datagram_head(bytes, source, SocketAddrV4::new(address, tunnel.udp_port()));
        set_dscp(
            &mut bytes[ETHERNET_BYTES..],
            IPV4,
            LANE_MARKS[usize::from(label.lane)].1,
        );
        Ok(leg)
    }
}
