//! Opens and closes a container's ports, at the node and in its network.

use super::container::{Body, Container, State};
use super::program::Trouble;
use crate::net::network::Network;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_tcp::{ServicePorts, TcpStreams};

/// How long a connection may wait for its first byte.
const PATIENCE: Duration = Duration::from_secs(60);

impl Container {
    /// They stay open while it restarts.
    pub fn open_ports(
        &mut self,
        now: Instant,
        network: &mut Network,
        ports: &mut ServicePorts,
    ) -> Result<(), Trouble> {
        let settings = &self.settings;
        if let (Some(name), None) = (&settings.network, &self.seat) {
            let own: Vec<_> = settings.listeners().collect();
            let seat = network.join(now, (name, &settings.name), &own, PATIENCE);
            self.seat = Some(seat.map_err(|why| format!("network {name}: {why}"))?.into());
        }
        for (index, port) in settings
            .ports
            .iter()
            .enumerate()
            .filter(|_| !self.has_ports)
        {
            if let Err(reason) = network.open_service(ports, *port, PATIENCE) {
                settings.ports[..index]
                    .iter()
                    .for_each(|it| network.close_service(ports, *it));
                return Err(format!("port {port}: {reason}"));
            }
        }
        self.has_ports = true;
        Ok(())
    }

    pub fn close_ports(&mut self, now: Instant, network: &mut Network, ports: &mut ServicePorts) {
        if core::mem::take(&mut self.has_ports) {
            self.settings
                .ports
                .iter()
                .for_each(|it| network.close_service(ports, *it));
        }
        if let Some(seat) = self.seat.take() {
            network.leave(now, *seat);
        }
    }

    /// Takes the connections that have come to its own address.
    pub fn accept_neighbours(&mut self, now: Instant, network: &mut Network) {
        if let (Some(seat), Body::Here(instance), State::Running) =
            (&self.seat, &mut self.body, self.state)
            && self.probes.is_ready()
        {
            // Without TLS, whose layer would hand it the node's own clients for a port of that number.
            let streams = &mut TcpStreams {
                now,
                tcp: network.tcp_mut(),
                ports: &seat.listeners,
                source_of: &mut |_| None,
            };
            if self
                .links
                .accept(&mut instance.world_mut().connections, &seat.ports, streams)
            {
                self.due = Some(now);
            }
        }
    }
}
