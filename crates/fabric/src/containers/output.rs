//! Sends the container router's packets, its resets and its ICMP errors.

use super::{ContainerRouter, GATEWAY_MAC, Side, SideTuple, TUNNEL_PORT, opens_flow};
use crate::headers::{ACK, ETHERNET_BYTES, IPV4, Mac, RST, UDP_BYTES};
use crate::rewrite::{put_be16, set_macs};
use crate::router::{UNREACHABLE, ipv4};
use crate::tunnel::CIPHER_TRAILER_BYTES;
use alloc::vec::Vec;
use core::net::SocketAddrV4;
use rayos_base::tenant::Tenant;
use rayos_ip::forwarding::{NatTuple, RoutedPacket};
use rayos_ip::rx::Rx;
use rayos_ip::tx::{Hop, Tx, TxPath};
use rayos_socket::ip::IPV4_HEADER_BYTES;
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};
use rayos_socket::packet_buffer::VmFrame;
use rayos_tcp::segment::SendError;
use smoltcp::wire::{TcpPacket, TcpSeqNumber};

const TCP_BYTES: usize = 20;
const TUNNEL_OVERHEAD_BYTES: usize = IPV4_HEADER_BYTES + UDP_BYTES + CIPHER_TRAILER_BYTES;
const PORT_UNREACHABLE: [u8; 8] = [UNREACHABLE, 3, 0, 0, 0, 0, 0, 0];

/// The way to another node's end of the tunnel.
pub(super) struct TunnelPath {
    node: u8,
    path: TxPath,
    outer: NatTuple,
}

impl ContainerRouter {
    /// Sends a packet with the addresses of `egress`.
    pub(super) fn send(
        &mut self,
        rx: &mut Rx<'_>,
        egress: SideTuple,
        mut packet: RoutedPacket<'_>,
    ) -> Result<(), SendError> {
        packet.tuple = egress.tuple;
        match egress.interface {
            Side::Container => self
                .send_to_card(&mut rx.tx, packet)
                .ok_or(SendError::Unreachable),
            Side::Stack => {
                rx.deliver_locally(packet);
                Ok(())
            }
            Side::Interface(index) => {
                let to = (*packet.tuple.to.ip()).into();
                match rx.tx.path(Tenant::KERNEL, None, to, Some(index.into())) {
                    Some(path) if matches!(path.hop, Hop::Neighbour(_)) => {
                        rx.tx.forward(path, packet)
                    }
                    _ => Err(SendError::Unreachable),
                }
            }
            Side::Node(node) if node == self.routes.own_node => {
                self.on_node_packet(rx, node, packet)
            }
            Side::Node(node) => self.send_to_node(&mut rx.tx, node, packet),
        }
    }

    /// Sends a packet with its own addresses. If it is lost, its sender or receiver tries again.
    pub(super) fn send_own(&mut self, rx: &mut Rx<'_>, side: Side, packet: RoutedPacket<'_>) {
        let _ = self.send(rx, SideTuple::new(side, packet.tuple), packet);
    }

    fn send_to_card(&self, tx: &mut Tx<'_>, packet: RoutedPacket<'_>) -> Option<()> {
        let endpoint = self.endpoint(*packet.tuple.to.ip())?;
        let card = endpoint.borrow().card?;
        if !endpoint
            .borrow_mut()
            .maybe_charge(tx.now, packet.frame_bytes())
        {
            return None;
        }
        endpoint.borrow_mut().contacts.on_received(&packet);
        let (mut bytes, offload) = packet.to_frame(true);
        set_macs(
            &mut bytes,
            Mac::from_bytes(GATEWAY_MAC),
            Mac::from_bytes(card),
        );
        put_be16(&mut bytes, 12, IPV4);
        tx.stack
            .vm_nics
            .push_frame(card, VmFrame { bytes, offload })
    }

    fn send_to_node(
        &mut self,
        tx: &mut Tx<'_>,
        node: u8,
        packet: RoutedPacket<'_>,
    ) -> Result<(), SendError> {
        let tunnel = self.tunnel_path(tx, node).ok_or(SendError::Unreachable)?;
        let mtu = tunnel.path.mtu.saturating_sub(TUNNEL_OVERHEAD_BYTES);
        packet.send_segments(mtu, &mut |segment| {
            // The seal takes the place of the inner checksum.
            let (frame, _) = segment.to_frame(true);
            self.send_sealed(tx, &tunnel, frame, ETHERNET_BYTES)
        })
    }

    pub(super) fn tunnel_path(&self, tx: &Tx<'_>, node: u8) -> Option<TunnelPath> {
        let address = self.peers.get(&node)?.address;
        let path = tx.path(Tenant::KERNEL, None, address.into(), None)?;
        let outer = NatTuple {
            protocol: UDP,
            from: SocketAddrV4::new(ipv4(path.source)?, TUNNEL_PORT),
            to: SocketAddrV4::new(address, TUNNEL_PORT),
        };
        Some(TunnelPath { node, path, outer })
    }

    /// Sends the bytes from `start` on through a tunnel.
    pub(super) fn send_sealed(
        &mut self,
        tx: &mut Tx<'_>,
        tunnel: &TunnelPath,
        mut bytes: Vec<u8>,
        start: usize,
    ) -> Result<(), SendError> {
        let peer = self
            .peers
            .get_mut(&tunnel.node)
            .ok_or(SendError::Unreachable)?;
        bytes.extend([0; CIPHER_TRAILER_BYTES]);
        let sealed = &mut bytes[start..];
        peer.cipher.seal(0, sealed);
        let packet = RoutedPacket::new(tunnel.outer, &[0; UDP_BYTES], sealed);
        tx.forward(tunnel.path, packet)
    }

    /// Answers as a closed port does (RFC 9293 3.10.7.1, RFC 1122 3.2.2.1).
    pub(super) fn refuse(&mut self, rx: &mut Rx<'_>, side: Side, packet: RoutedPacket<'_>) {
        let mut tuple = packet.tuple.reversed();
        let is_external = matches!(side, Side::Interface(_));
        if is_external && rx.tx.stack.icmp_error_limit.take(rx.tx.now, 1).is_err() {
            return;
        }
        if tuple.protocol == TCP && packet.flags() & RST == 0 {
            let segment = TcpPacket::new_unchecked(packet.header);
            let header = if packet.flags() & ACK == 0 {
                let end = segment.seq_number() + segment.segment_len() + packet.payload.len();
                reset(TcpSeqNumber(0), Some(end))
            } else {
                reset(segment.ack_number(), None)
            };
            self.send_own(rx, side, RoutedPacket::new(tuple, &header, &[]));
        } else if opens_flow(packet) {
            let (frame, _) = packet.to_frame(true);
            let quoted = &frame[ETHERNET_BYTES..][..IPV4_HEADER_BYTES + UDP_BYTES];
            tuple.protocol = ICMP;
            self.send_own(
                rx,
                side,
                RoutedPacket::new(tuple, &PORT_UNREACHABLE, quoted),
            );
        }
    }

    /// Ends a flow. Without a reset, an end that only waits would never notice.
    pub(super) fn abort(&mut self, rx: &mut Rx<'_>, ingress: SideTuple) {
        if let Some(flow) = self.connections.entries.get(&ingress)
            && flow.is_established()
        {
            let ends = [ingress.reversed(), flow.egress];
            for (end, expected) in ends.into_iter().zip(flow.acknowledged) {
                let header = reset(expected, None);
                self.send_own(
                    rx,
                    end.interface,
                    RoutedPacket::new(end.tuple, &header, &[]),
                );
            }
        }
        self.connections.close(ingress);
    }
}

fn reset(sequence: TcpSeqNumber, acknowledged: Option<TcpSeqNumber>) -> [u8; TCP_BYTES] {
    let mut segment = TcpPacket::new_unchecked([0; TCP_BYTES]);
    segment.set_header_len(TCP_BYTES as u8);
    segment.set_rst(true);
    segment.set_seq_number(sequence);
    segment.set_ack(acknowledged.is_some());
    segment.set_ack_number(acknowledged.unwrap_or_default());
    segment.into_inner()
}
