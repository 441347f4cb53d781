//! Lends the network to the TCP connections that carry long messages.

use super::Lookup;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_socket::stream::Streams;
use rayos_tcp::ServicePorts;
use rayos_transport::bulk::BulkStreams;
use rayos_transport::link::DataLinks;
use rayos_transport::{CLUSTER_PORT, ClusterTransport};

/// How long a new connection may be silent.
const GREETING_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct TcpLinks {
    pub(super) links: DataLinks,
    ports: ServicePorts,
    /// Whether links were in use in the last tick. The port is open only then.
    is_active: bool,
}

impl TcpLinks {
    /// Opens and closes connections, and delivers the data of bulk streams.
    pub(super) fn receive(
        &mut self,
        cx: &mut KernelContext,
        transport: &mut ClusterTransport,
        bulk: &mut BulkStreams,
    ) {
        // Links wait until the configuration, with the firewall's rules, is in force.
        let is_active = !self.links.is_idle(transport) && cx.accepts_commands();
        if self.is_active != is_active {
            self.is_active = is_active;
            self.links.offload = cx.jobs.offload.clone();
            self.update_port(cx);
        }
        if !is_active {
            return;
        }
        let now = cx.now();
        cx.with(|network: &mut Network, cx| {
            let outside = (&mut cx.machine as _, &mut *cx.handlers);
            network.with_sockets(now, outside, &self.ports, |streams, _| {
                self.links.step(now, transport, streams);
                bulk.receive_links(now, &mut self.links, streams);
            });
        });
    }

    fn update_port(&mut self, cx: &mut KernelContext) {
        let network = cx.get_mut::<Network>();
        let ports = &mut self.ports;
        if self.is_active {
            if let Err(reason) = network.open_service(ports, CLUSTER_PORT, GREETING_TIMEOUT) {
                let text = format_args!("transfers cannot use TCP port {CLUSTER_PORT}: {reason}");
                cx.write_log(Level::Warn, "cluster", text);
            }
        } else if ports.is_listening(CLUSTER_PORT) {
            network.close_service(ports, CLUSTER_PORT);
        }
    }

    pub(super) fn with_streams(
        &mut self,
        cx: &mut KernelContext,
        work: impl FnOnce(&mut DataLinks, &mut dyn Streams),
    ) {
        let now = cx.now();
        let network = cx.get_mut::<Network>();
        network.with_open_streams(now, &self.ports, |streams| work(&mut self.links, streams));
    }
}
