//! Opens and closes a container's ports, at the node and in its network.

use super::container::{Container, InstanceSlot, State};
use super::program::ProgramError;
use crate::net::network::Network;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_tcp::{ServicePorts, TcpStreams};

/// How long a connection may wait for its first byte.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(60);

/// The node's side of the containers' ports and connections.
#[derive(Default)]
pub struct ContainerNetwork {
    pub ports: ServicePorts,
}

impl Container {
    /// Opens the ports; they stay open across restarts.
    pub fn open_ports(
        &mut self,
        now: Instant,
        network: &mut Network,
        ports: &mut ServicePorts,
    ) -> Result<(), ProgramError> {
        let settings = &self.settings;
        if let (Some(name), None) = (&settings.network, &self.attachment) {
            let own: Vec<_> = settings.listeners().collect();
            let attachment = network.join(now, name, &settings.name, &own, FIRST_BYTE_TIMEOUT);
            self.attachment = Some(
                attachment
                    .map_err(|why| format!("network {name}: {why}"))?
                    .into(),
            );
        }
        for (index, port) in settings
            .ports
            .iter()
            .enumerate()
            .filter(|_| !self.has_ports)
        {
            if let Err(reason) = network.open_service(ports, *port, FIRST_BYTE_TIMEOUT) {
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
        if let Some(attachment) = self.attachment.take() {
            network.leave(now, *attachment);
        }
    }

    /// Accepts connections to the container's own address.
    pub fn accept_neighbours(&mut self, now: Instant, network: &mut Network) {
        if let (Some(attachment), InstanceSlot::Idle(instance), State::Running) =
            (&self.attachment, &mut self.instance, self.state)
            && self.probes.is_ready()
        {
            // Bypass the TLS layer, which would return the node's own clients on the same port number.
            let streams = &mut TcpStreams {
                now,
                tcp: network.tcp_mut(),
                ports: &attachment.listeners,
                source_of: &mut |_| None,
            };
            if self.links.accept(
                &mut instance.wasi_mut().connections,
                &attachment.ports,
                streams,
            ) {
                self.due = Some(now);
            }
        }
    }
}
