//! Dispatches frames to a switch's STP, DHCP and DNS services.

use super::path::DataPath;
use core::net::SocketAddrV4;
use rayos_fabric::headers::{FrameHeaders, Mac};
use rayos_fabric::names::NameQuery;
use rayos_fabric::packet::FabricPacket;
use rayos_fabric::queues::BPDU_QUEUE;
use rayos_fabric::rewrite::{DATAGRAM_HEADERS_BYTES, set_macs, write_datagram_headers};
use rayos_fabric::spanning_tree::{BRIDGE_GROUP_MAC, Bpdu};
use rayos_fabric::switch::uplink_of;
use rayos_fabric::tunnel::ALL_PEERS;
use rayos_fabric::{FabricDrop, leases};
use rayos_ip::nics::NIC_COUNT;

impl DataPath<'_> {
    pub(super) fn serve(
        &mut self,
        headers: &FrameHeaders,
        vlan: u16,
        packet: &FabricPacket,
    ) -> Result<(), FabricDrop> {
        let key = &headers.key;
        let port = &self.netio.fabric.ports[key.origin.index()];
        let network = port.network.ok_or(FabricDrop::Blocked)?;
        let switch = &mut self.netio.fabric.switches[network];

        if let Some(tree) = &mut switch.tree
            && key.to == BRIDGE_GROUP_MAC
        {
            let message = Bpdu::parse(packet.frame.bytes()).ok_or(FabricDrop::Malformed)?;
            tree.on_message(self.now, uplink_of(key.origin.index()), message);
            self.step_tree(network);
            return Ok(());
        }

        let gateway = switch.gateway.as_mut().ok_or(FabricDrop::NoRoute)?;
        let own = SocketAddrV4::new(gateway.address, key.ports[1]);
        let request = headers.datagram(&packet.frame);
        let mac = self.netio.fabric.ports[gateway.port]
            .mac
            .unwrap_or_default();
        let response = match &mut gateway.leases {
            Some(leases) if own.port() == leases::SERVER_PORT => {
                let workload = port.mac.is_some().then_some(port.name.as_str());
                self.netio.leases_changed = true;
                leases.respond(self.now, key.from, workload, request)?
            }
            _ => {
                let query = NameQuery::parse(request).ok_or(FabricDrop::Malformed)?;
                let address = self.netio.fabric.look_up(network, &query);
                let client = *key.tuple().from.ip();
                Some((client, query.build_answer(address)))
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
        loop {
            let switch = &mut self.netio.fabric.switches[network];
            let Some(tree) = &mut switch.tree else {
                return;
            };

            let outgoing = tree.step(self.now);
            let stale = core::mem::take(&mut tree.stale);
            if stale.contains(&true) {
                switch
                    .addresses
                    .remove_if(|at, _| stale[uplink_of(at.index())]);
                self.netio.fabric.flows.invalidate();
            }

            let Some((uplink, message)) = outgoing else {
                return;
            };
            let port = match &switch.tunnel {
                Some(tunnel) if uplink == NIC_COUNT => tunnel.port,
                _ => uplink,
            };

            // Each port needs its own source address, or neighbours would see MAC flapping.
            let frame = message.emit(Mac(message.path.bridge ^ uplink as u64));
            if let Some(mut packet) = self.new_packet(frame.len()) {
                packet.frame.bytes_mut().copy_from_slice(&frame);
                packet.metadata.queue = BPDU_QUEUE;
                packet.metadata.peer = ALL_PEERS;
                self.mirror(network, &packet);
                self.send(port, packet);
            }
        }
    }
}
