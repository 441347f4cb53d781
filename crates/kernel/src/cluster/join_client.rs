//! Requests the cluster key over UDP on behalf of `cluster join`.

use super::Lookup;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use core::net::IpAddr;
use rayos_base::oneshot::Sender;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_ip::udp::UdpSocket;
use rayos_socket::packet::Endpoint;
use rayos_transport::{CLUSTER_PORT, JoinHandshake, JoinOutcome};

pub(super) struct JoinClient {
    joiner: JoinHandshake,
    /// The client's socket, which is bound to an ephemeral port on first use.
    socket: Option<UdpSocket>,
    to: Endpoint,
    reply: Sender<JoinOutcome>,
}

impl JoinClient {
    pub(super) const fn new(
        joiner: JoinHandshake,
        address: IpAddr,
        reply: Sender<JoinOutcome>,
    ) -> Self {
        let port = CLUSTER_PORT;
        Self {
            joiner,
            socket: None,
            to: Endpoint { address, port },
            reply,
        }
    }

    /// Advances the exchange. Returns whether it has ended.
    pub(super) fn step(&mut self, cx: &mut KernelContext) -> bool {
        let now = cx.now();
        let mut outcome = self.joiner.check_timeout(now);
        cx.with(|network: &mut Network, cx| {
            let mut tx = network.tx(now, &mut cx.machine, &mut cx.handlers);
            let Some(socket) = self
                .socket
                .or_else(|| tx.bind_udp(Tenant::KERNEL, None, 0).ok())
            else {
                return;
            };

            while outcome.is_none()
                && let Some(datagram) = tx.take_udp(socket)
            {
                outcome = self.joiner.receive(datagram.payload());
                tx.release_udp(datagram);
            }
            if outcome.is_some() || self.reply.is_closed() {
                tx.close_udp(socket);
                return;
            }

            self.socket = Some(socket);
            if let Some(datagram) = self.joiner.next_datagram(now) {
                // Ignore a send error, because an unanswered datagram is resent.
                let _ = tx.send_udp(socket, self.to, &datagram);
            }
        });

        if let Some(outcome) = outcome {
            self.reply.send_replace(outcome);
        }
        outcome.is_some() || self.reply.is_closed()
    }

    pub(super) fn next_deadline(&self) -> Instant {
        self.joiner.next_deadline()
    }
}
