//! Sends routed and tunnelled packets, and the ICMP errors about them.

use super::path::DataPath;
use rayos_base::network_port::Offload;
use rayos_fabric::FabricDrop;
use rayos_fabric::headers::FrameHeaders;
use rayos_fabric::packet::FabricPacket;
use rayos_fabric::router::{NextHop, TIME_EXCEEDED, UNREACHABLE};
use rayos_fabric::tunnel::ALL_PEERS;
use rayos_ip::tx::IpParameters;
use rayos_socket::packet::protocol::ICMP;

const FRAGMENTATION_NEEDED: u8 = 4;
/// The maximum number of bytes of the original packet that an ICMP error includes. The error then fits in 576 bytes
/// (RFC 1812, 4.3.2.3).
const QUOTED_BYTES_MAX: usize = 548;

impl DataPath<'_> {
    /// Readies a packet for its next hop.
    pub(super) fn apply_hop(
        &mut self,
        hop: &NextHop,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
    ) -> Result<(), FabricDrop> {
        if let Some(reason) = hop.drop_reason(headers, packet) {
            let (message, mtu) = match reason {
                FabricDrop::HopLimit => ([TIME_EXCEEDED, 0], 0),
                _ => ([UNREACHABLE, FRAGMENTATION_NEEDED], hop.mtu),
            };
            self.send_icmp_error(message, mtu, headers, packet);
            return Err(reason);
        }
        hop.rewrite(headers, packet);
        let Some(network) = hop.network.map(usize::from) else {
            return Ok(());
        };
        self.mirror(network, packet);
        let is_within = self.netio.fabric.switches[network]
            .limit
            .try_admit(self.now, packet.frame.len());
        if !is_within {
            return Err(FabricDrop::RateLimit);
        }
        Ok(())
    }

    /// Queues a copy of the packet during address resolution, because a NIC cannot lend its buffer for seconds.
    pub(super) fn resolve(&mut self, hop: Option<NextHop>, packet: FabricPacket) {
        if let Some(NextHop { egress, .. }) = hop
            && let Some(path) = self
                .control_plane()
                .path_to(*egress.tuple.to.ip(), Some(egress.interface))
            && let Some(copy) = self.copy(&packet)
        {
            // The stack counts its own drops.
            let _ = self
                .rx
                .tx
                .resolve_and_send(&path, copy.into_buffer(), packet.frame.pending);
        }
        self.recycle(packet);
    }

    /// Sends an ICMP error to the packet's source.
    fn send_icmp_error(
        &mut self,
        [kind, code]: [u8; 2],
        mtu: u16,
        headers: &FrameHeaders,
        packet: &FabricPacket,
    ) {
        let is_icmp_error = headers.key.protocol == ICMP && headers.bypasses_cache;
        if headers.key.is_fragment || is_icmp_error {
            return;
        }
        let source = *headers.key.tuple().from.ip();
        let Some(path) = self.control_plane().path_to(source, None) else {
            return;
        };
        if self.rx.tx.stack.icmp_error_limit.take(self.now, 1).is_err() {
            return;
        }
        let end = headers.end.min(headers.ip + QUOTED_BYTES_MAX);
        let quoted = &packet.frame.bytes()[headers.ip..end];
        let [high, low] = mtu.to_be_bytes();
        let content = IpParameters::new(ICMP, 8 + quoted.len());
        self.rx.tx.send_best_effort(&path, content, &mut |bytes| {
            bytes[..8].copy_from_slice(&[kind, code, 0, 0, 0, 0, high, low]);
            bytes[8..].copy_from_slice(quoted);
        });
    }

    pub(super) fn leave_tunnel(&mut self, headers: &FrameHeaders, mut packet: FabricPacket) {
        match self.netio.fabric.decapsulate(headers, &mut packet) {
            Ok(origin) => self.on_packet(origin, packet),
            Err(reason) => self.drop_packet(headers.key.origin.index(), packet, reason),
        }
    }

    pub(super) fn enter_tunnel(&mut self, network: usize, port: usize, mut packet: FabricPacket) {
        if packet.metadata.peer == ALL_PEERS {
            packet.metadata.peer = 0;
            while let Some(tunnel) = &self.netio.fabric.switches[network].tunnel {
                let Some((&peer, _)) = tunnel.peers.range(packet.metadata.peer..).next() else {
                    break;
                };
                let Some(mut copy) = self.copy(&packet) else {
                    break;
                };
                copy.metadata.peer = peer;
                packet.metadata.peer = peer + 1;
                self.enter_tunnel(network, port, copy);
            }
            return self.recycle(packet);
        }
        match self.control_plane().encapsulate(network, &mut packet) {
            Ok(path) => {
                // The stack counts its own drops.
                let _ = self
                    .rx
                    .tx
                    .resolve_and_send(&path, packet.into_buffer(), Offload::None);
            }
            Err(reason) => self.drop_packet(port, packet, reason),
        }
    }
}
