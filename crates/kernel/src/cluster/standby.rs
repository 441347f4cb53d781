//! The cluster port of an installed node that has no cluster key yet.
//!
//! It listens for blank nodes. While the node is blank itself, it also sends beacons and waits for an invitation.

use super::Lookup;
use super::join_client::JoinClient;
use crate::net::network::Network;
use crate::subsystem::{Enrollment, KernelContext};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::time::Instant;
use rayos_ip::udp::UdpSocket;
use rayos_socket::packet::Endpoint;
use rayos_transport::{
    AdmissionCode, BEACON, BEACON_INTERVAL, BlankNodes, CLUSTER_PORT, CodeProbe, JoinHandshake,
    JoinOutcome,
};

pub(super) struct Standby {
    pub socket: UdpSocket,
    /// Set while the node is blank.
    pub code: Option<AdmissionCode>,
    beacon_at: Instant,
    join: Option<InvitedJoin>,
    probes: Vec<PendingProbe>,
}

/// It is sent with each beacon for as long as its command waits.
struct PendingProbe {
    probe: CodeProbe,
    answered: Sender<()>,
}

struct InvitedJoin {
    node: u8,
    outcome: Receiver<JoinOutcome>,
}

impl Standby {
    pub(super) fn open(cx: &mut KernelContext) -> Option<Self> {
        Some(Self {
            socket: cx.get_mut::<Network>().open_udp_port(CLUSTER_PORT).ok()?,
            code: None,
            beacon_at: Instant::ZERO,
            join: None,
            probes: Vec::new(),
        })
    }

    /// Sets the code of a blank node, or `None` for a node that is not blank.
    pub(super) fn set_code(&mut self, code: Option<AdmissionCode>) {
        self.code = code;
        if code.is_none() {
            self.join = None;
        }
    }

    pub(super) fn start_probe(&mut self, probe: CodeProbe, answered: Sender<()>) {
        self.probes.push(PendingProbe { probe, answered });
        self.beacon_at = Instant::ZERO;
    }

    /// Exchanges beacons, and starts `client` if this node is invited.
    pub(super) fn step(
        &mut self,
        cx: &mut KernelContext,
        blank_nodes: &mut BlankNodes,
        client: &mut Option<JoinClient>,
    ) {
        let now = cx.now();
        let mut invitation = None;
        self.probes.retain(|it| !it.answered.is_closed());

        cx.with(|network: &mut Network, cx| {
            let subnet = network.stack().peer_network();
            let mut tx = network.tx(now, &mut cx.machine, &mut cx.handlers);
            while let Some(datagram) = tx.take_udp(self.socket) {
                let from = datagram.remote.address;
                let payload = datagram.payload();
                if payload == BEACON {
                    blank_nodes.on_beacon(now, from);
                } else if let Some(code) = &self.code
                    && let Some((node, token)) = code.accept(payload)
                {
                    invitation = Some((from, node, token));
                } else if let Some(answer) = self.code.and_then(|it| it.answer(payload)) {
                    // The probe is repeated if this is not sent.
                    let _ = tx.send_udp(self.socket, datagram.remote, &answer);
                } else if let Some(pending) =
                    self.probes.iter().find(|it| *it.probe.answer == *payload)
                {
                    pending.answered.send_replace(());
                }
                tx.release_udp(datagram);
            }

            if self.next_deadline().is_some_and(|due| due <= now) {
                self.beacon_at = now + BEACON_INTERVAL;
                if let Some(broadcast) = subnet.and_then(|own| own.broadcast()) {
                    let to = Endpoint::new(IpAddr::V4(broadcast), CLUSTER_PORT);
                    // The next beacon replaces one that is not sent.
                    let _ = tx.send_udp(self.socket, to, BEACON);
                    for pending in &self.probes {
                        let _ = tx.send_udp(self.socket, to, &pending.probe.request);
                    }
                }
            }
        });

        if let Some((from, node, token)) = invitation
            && client.is_none()
            && self.join.is_none()
        {
            let handshake = JoinHandshake::new(now, node, &token, cx.random_bytes());
            let (reply, outcome) = channel();
            *client = Some(JoinClient::new(handshake, from, reply));
            self.join = Some(InvitedJoin { node, outcome });
            cx.wake_all();
        }
    }

    /// Returns the number and the key, once a cluster has proved that it knows the code.
    pub(super) fn take_enrollment(&mut self) -> Option<Enrollment> {
        let InvitedJoin { node, outcome } = self.join.take_if(|it| it.outcome.is_ready())?;
        match outcome.try_recv()? {
            Ok(JoinOutcome::Admitted(key)) => Some(Enrollment { node, key }),
            _ => None,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.code.map(|_| self.beacon_at)
    }
}
