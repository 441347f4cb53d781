//! A machine that asks for the cluster key, and who waits for the outcome.

use crate::net::network::Network;
use crate::net::udp::UdpSocket;
use crate::subsystem::Around;
use core::net::IpAddr;
use rayos_base::oneshot::Reply;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_peer::{CLUSTER_PORT, Joiner, Outcome};
use rayos_socket::packet::Endpoint;

pub struct Guest {
    joiner: Joiner,
    /// At a port of its own, once it has one.
    socket: Option<UdpSocket>,
    to: Endpoint,
    reply: Reply<Outcome>,
}

impl Guest {
    pub const fn new(joiner: Joiner, address: IpAddr, reply: Reply<Outcome>) -> Self {
        let port = CLUSTER_PORT;
        Self {
            joiner,
            socket: None,
            to: Endpoint { address, port },
            reply,
        }
    }

    /// Says whether it is over.
    pub fn step(&mut self, around: &mut Around) -> bool {
        let now = around.now();
        let mut outcome = self.joiner.give_up(now);
        around.with(|network: &mut Network, around| {
            let mut outlet = network.outlet(now, &mut around.machine, &mut around.handlers);
            let Some(socket) = self
                .socket
                .or_else(|| outlet.bind_udp(Tenant::KERNEL, None, 0).ok())
            else {
                return;
            };
            while outcome.is_none()
                && let Some(datagram) = outlet.take_udp(socket)
            {
                outcome = self.joiner.receive(datagram.payload());
                outlet.release_udp(datagram);
            }
            if outcome.is_some() || self.reply.is_abandoned() {
                outlet.close_udp(socket);
                return;
            }
            self.socket = Some(socket);
            if let Some(datagram) = self.joiner.next_datagram(now) {
                // One that is lost is sent again.
                let _ = outlet.send_udp(socket, self.to, &datagram);
            }
        });
        if let Some(outcome) = outcome {
            self.reply.offer(outcome);
        }
        outcome.is_some() || self.reply.is_abandoned()
    }

    pub fn next_deadline(&self) -> Instant {
        self.joiner.next_deadline()
    }
}
