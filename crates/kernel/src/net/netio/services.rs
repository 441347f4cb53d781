//! Dispatches frames to a switch's STP, DHCP and DNS services.

use super::headers::{FrameHeaders, Mac};
use super::names::NameQuery;
use super::packet::FabricPacket;
use super::path::{DataPath, FabricDrop};
use super::queues::BPDU_QUEUE;
use super::rewrite::{DATAGRAM_HEADERS_BYTES, set_macs, write_datagram_headers};
use super::spanning_tree::{BRIDGE_GROUP_MAC, Bpdu};
use super::switch::uplink_of;
use super::tunnel::ALL_PEERS;
use super::{Fabric, NIC_COUNT, leases};
use core::net::{Ipv4Addr, SocketAddrV4};

impl DataPath<'_> {
    pub(super) fn serve(
        &mut self,
        headers: &FrameHeaders,
        vlan: u16,
        packet: &FabricPacket,
    ) -> Result<(), FabricDrop> {
        let key = &headers.key;
        let port = &self.fabric.ports[key.origin.index()];
        let network = port.network.ok_or(FabricDrop::Blocked)?;
        let switch = &mut self.fabric.switches[network];
        if let Some(tree) = switch.tree.as_mut().filter(|_| key.to == BRIDGE_GROUP_MAC) {
            let message = Bpdu::parse(packet.frame.bytes()).ok_or(FabricDrop::Malformed)?;
            tree.on_message(self.now, uplink_of(key.origin.index()), message);
            self.step_tree(network);
            return Ok(());
        }
        let gateway = switch.gateway.as_mut().ok_or(FabricDrop::NoRoute)?;
        let (own, request) = (
            SocketAddrV4::new(gateway.address, key.ports[1]),
            headers.datagram(&packet.frame),
        );
        let mac = self.fabric.ports[gateway.port].mac.unwrap_or_default();
        let response = match &mut gateway.leases {
            Some(leases) if own.port() == leases::SERVER_PORT => {
                let workload = port.mac.map(|_| port.name.as_str());
                self.fabric.leases_changed = true;
                leases.respond(self.now, key.from, workload, request)?
            }
            _ => {
                let query = NameQuery::parse(request).ok_or(FabricDrop::Malformed)?;
                Some((
                    *key.tuple().from.ip(),
                    query.build_answer(self.fabric.look_up(network, &query)),
                ))
            }
        };
        if let Some((to, payload)) = response
            && let Some(mut reply) = self.packet_from_parts(&[0; DATAGRAM_HEADERS_BYTES], &payload)
        {
            set_macs(reply.frame.bytes_mut(), mac, key.from);
            write_datagram_headers(
                reply.frame.bytes_mut(),
                own,
                SocketAddrV4::new(to, key.ports[0]),
            );
            self.mirror(network, &reply);
            self.emit(key.origin, vlan, reply);
        }
        Ok(())
    }

    pub(super) fn step_tree(&mut self, network: usize) {
        while let switch = &mut self.fabric.switches[network]
            && let Some(tree) = &mut switch.tree
        {
            let outgoing = tree.step(self.now);
            let stale = core::mem::take(&mut tree.stale);
            if stale.contains(&true) {
                switch
                    .addresses
                    .remove_if(|at, _| stale[uplink_of(at.index())]);
                self.fabric.flows.invalidate();
            }
            let Some((uplink, message)) = outgoing else {
                return;
            };
            let port = switch
                .tunnel
                .as_ref()
                .filter(|_| uplink == NIC_COUNT)
                .map_or(uplink, |it| it.port);
            // Each port needs its own source address, or neighbours would see MAC flapping.
            let frame = message.emit(Mac(message.path.bridge ^ uplink as u64));
            if let Some(mut packet) = self.new_packet(frame.len()) {
                packet.frame.bytes_mut().copy_from_slice(&frame);
                (packet.metadata.queue, packet.metadata.peer) = (BPDU_QUEUE, ALL_PEERS);
                self.mirror(network, &packet);
                self.send(port, packet);
            }
        }
    }
}

impl Fabric {
    /// Resolves a name in the network that the query came from, or in a network that is reachable from there.
    fn look_up(&self, origin: usize, query: &NameQuery<'_>) -> Option<Ipv4Addr> {
        let (host, switch) = match query.labels[..] {
            [host] => (host, &self.switches[origin]),
            [host, network, _] if query.is_local() => (
                host,
                self.networks()
                    .find(|(_, it)| it.name.eq_ignore_ascii_case(network))?
                    .1,
            ),
            _ => return None,
        };
        let gateway = switch.gateway.as_ref()?;
        let from = self.switches[origin].gateway.as_ref()?.interface;
        if from != gateway.interface && !self.has_route(from, gateway.interface) {
            return None;
        }
        let own = host
            .eq_ignore_ascii_case("gateway")
            .then_some(gateway.address);
        own.or_else(|| gateway.leases.as_ref()?.find_by_name(host))
            .or_else(|| switch.tunnel.as_ref()?.find(host))
    }
}
