//! Lends the network to the TCP connections that carry chunks between nodes.

use crate::cluster::Cluster;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_objects::link::DataLinks;
use rayos_objects::node::ObjectNode;
use rayos_peer::{CLUSTER_PORT, PeerState};
use rayos_tcp::ServicePorts;

/// How long a new connection may be silent.
const GREETING_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct TcpLinks {
    ports: ServicePorts,
    is_listening: bool,
    /// `None` until the configuration, with the firewall's rules, is in force.
    links: Option<DataLinks>,
}

impl TcpLinks {
    fn open(&mut self, cx: &mut KernelContext) {
        self.links = Some(DataLinks::new(cx.random_bytes()));
        let network = cx.get_mut::<Network>();
        match network.open_service(&mut self.ports, CLUSTER_PORT, GREETING_TIMEOUT) {
            Ok(()) => self.is_listening = true,
            Err(reason) => {
                let text = format_args!("chunks cannot use TCP port {CLUSTER_PORT}: {reason}");
                cx.write_log(Level::Warn, "diststore", text);
            }
        }
    }

    pub(super) fn close(mut self, cx: &mut KernelContext) {
        let (now, network) = (cx.now(), cx.get_mut::<Network>());
        if let Some(links) = self.links {
            network.with_open_streams(now, &self.ports, |streams| links.close(streams));
        }
        if self.is_listening {
            network.close_service(&mut self.ports, CLUSTER_PORT);
        }
    }

    pub(super) fn outbound_count(&self) -> usize {
        self.links.as_ref().map_or(0, DataLinks::outbound_count)
    }

    /// Returns whether another tick is needed.
    pub(super) fn receive(&mut self, cx: &mut KernelContext, node: &ObjectNode) -> bool {
        let Some(links) = &mut self.links else {
            if cx.accepts_commands() && cx.get::<Cluster>().transport().is_some() {
                self.open(cx);
            }
            return false;
        };
        let (now, peers) = (cx.now(), cx.get::<Cluster>().peers());
        let joined: Vec<_> = peers
            .filter(|it| it.state == PeerState::Joined)
            .map(|it| (it.node, it.address.address))
            .collect();
        let address_of = |number| Some(joined.iter().find(|it| it.0 == number)?.1);
        let mut has_work = false;
        cx.with(|network: &mut Network, cx| {
            let outside = (&mut cx.machine as _, &mut *cx.handlers);
            network.with_sockets(now, outside, &self.ports, |streams, _| {
                has_work = links.receive(node, streams, &address_of);
            });
        });
        has_work
    }

    /// Returns whether another tick is needed.
    pub(super) fn send(&mut self, cx: &mut KernelContext, node: &ObjectNode) -> bool {
        let (now, network, mut has_work) = (cx.now(), cx.get_mut::<Network>(), false);
        if let Some(links) = &mut self.links {
            network.with_open_streams(now, &self.ports, |streams| {
                has_work = links.send(now, node, streams);
            });
        }
        has_work
    }
}
