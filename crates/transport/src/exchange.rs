//! Sends and receives messages over established sessions.

use crate::datagram::{ClusterDatagram, DatagramBody};
use crate::send_queue::{FragmentId, WINDOW_MIN};
use crate::session::{DatagramBytes, MessageFragment, SessionFrame, SessionPayload};
use crate::{
    CLUSTER_MESSAGE_BYTES_MAX, ClusterChannel, ClusterSendError, ClusterTransport, RESUME_AFTER,
};
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// How long an acknowledgement may be delayed. It is half of what the sender's retransmission timeout allows for that.
const DELAYED_ACK_TIME: Duration = Duration::from_millis(5);

/// Sends a datagram; returns `false` if no more can be sent now.
pub type DatagramSink<'a> = dyn FnMut(Endpoint, &[u8]) -> bool + 'a;

impl ClusterTransport {
    /// Sends a message to a node. The message arrives at most once, and is lost if the node does not answer within a
    /// second. If a datagram has to be resent, later messages may arrive first.
    pub fn send(
        &mut self,
        node: u8,
        channel: ClusterChannel,
        message: &[u8],
    ) -> Result<(), ClusterSendError> {
        let peer = self.peers.iter_mut().find(|peer| peer.node == node);
        let peer = peer.ok_or(ClusterSendError::UnknownNode)?;
        let result = if message.len() > CLUSTER_MESSAGE_BYTES_MAX {
            Err(ClusterSendError::TooLong)
        } else if !peer.has_joined {
            Err(ClusterSendError::Unreachable)
        } else if !peer.send_queue.has_space() {
            Err(ClusterSendError::Full)
        } else {
            self.outgoing
                .take(message.len())
                .ok_or(ClusterSendError::Full)
        };
        let mut copy = result.inspect_err(|_| peer.counters.refused += 1)?;
        copy.bytes_mut().copy_from_slice(message);
        peer.send_queue.push(self.now, channel, copy);
        peer.counters.sent += 1;
        peer.counters.sent_bytes += message.len() as u64;
        Ok(())
    }

    /// Number of messages queued or in flight to a node.
    pub fn backlog(&self, node: u8) -> usize {
        self.peer(node).map_or(0, |it| it.send_queue.backlog())
    }

    /// Like `backlog`, but counts only messages longer than one datagram.
    pub fn fragmented_backlog(&self, node: u8) -> usize {
        self.peer(node).map_or(0, |it| it.send_queue.long_backlog())
    }

    /// Takes the oldest message from a channel, and returns it with its sender's ID. The message stays valid until the
    /// next call.
    pub fn next_message(&mut self, channel: ClusterChannel) -> Option<(u8, &[u8])> {
        self.reassembler.take(channel)
    }

    /// Lets the acknowledgement of the message just taken from `node` wait, because a message to that node is likely to
    /// follow. An acknowledgement of its own would cost the node an interrupt and a tick.
    pub fn delay_ack(&mut self, node: u8) {
        let peer = self.peers.iter_mut().find(|peer| peer.node == node);
        if let Some(peer) = peer.filter(|it| it.unacked_count == 1) {
            peer.ack_at.get_or_insert(self.now + DELAYED_ACK_TIME);
        }
    }

    pub(crate) fn on_sealed(&mut self, at: Endpoint, datagram: &[u8], repr: &ClusterDatagram<'_>) {
        let DatagramBody::Sealed {
            session: session_id,
            number,
            ..
        } = repr.body
        else {
            return;
        };

        let now = self.now;
        let Some(index) = self.peers.iter().position(|peer| peer.node == repr.from) else {
            self.counters.late += 1;
            return;
        };

        let peer = &mut self.peers[index];
        let responder = peer.accepted.as_ref().map(|responder| &responder.session);
        let sessions = peer.session.iter().chain(responder);
        let Some(session) = sessions
            .into_iter()
            .find(|session| session.id() == session_id && session.auth.is_some())
        else {
            self.counters.late += 1;
            return;
        };

        if session.received.contains(number) != Some(false) {
            self.counters.replayed += 1;
            return;
        }

        let mut copy = DatagramBytes::new();
        let opened = copy.extend_from_slice(datagram).ok();
        let Some(text) = opened.and_then(|()| session.open(number, &mut copy)) else {
            self.counters.damaged += 1;
            return;
        };

        // The first authentic datagram of an accepted handshake shows that the initiator has the keys.
        if let Some(responder) = peer.accepted.take_if(|it| it.session.id() == session_id) {
            self.install_session(now, index, responder.session);
        }
        self.mark_alive(now, index);
        self.on_payload(now, index, number, at, text);
    }

    fn on_payload(&mut self, now: Instant, index: usize, number: u64, at: Endpoint, text: &[u8]) {
        let Some(payload) = SessionPayload::parse(text) else {
            self.counters.unknown += 1;
            return;
        };
        let peer = &mut self.peers[index];
        let acked = &payload.received;
        peer.send_queue.on_ack(now, acked, &mut self.outgoing);
        peer.unacked_count += usize::from(payload.frame != SessionFrame::AckOnly);
        self.counters.unknown += u64::from(payload.frame == SessionFrame::Unknown);
        let is_accepted = match payload.frame {
            SessionFrame::Fragment(fragment) => self.on_fragment(now, index, &fragment),
            _ => true,
        };
        let peer = &mut self.peers[index];
        if let Some(session) = peer.session.as_mut().filter(|_| is_accepted) {
            if number >= session.received.end {
                session.address = at;
                peer.address = at;
            }
            session.received.insert(number);
        }
    }

    /// Handles a received fragment, and returns whether it may be acknowledged.
    fn on_fragment(&mut self, now: Instant, index: usize, fragment: &MessageFragment<'_>) -> bool {
        let peer = &mut self.peers[index];
        if peer.completed.contains(fragment.message) != Some(false) {
            return true;
        }
        let is_complete = self.reassembler.on_fragment(now, peer.node, fragment);
        if is_complete == Some(true) {
            peer.completed.insert(fragment.message);
            peer.counters.received += 1;
            peer.counters.received_bytes += u64::from(fragment.total);
        }
        is_complete.is_some()
    }

    /// Passes outgoing datagrams to `sink`, round-robin across peers, until `sink` is full.
    pub fn transmit(&mut self, now: Instant, sink: &mut DatagramSink<'_>) {
        self.now = now;
        let is_done = self.transmit_control(sink) && self.transmit_to_all(now, sink);
        self.resume_at = (!is_done).then(|| now + RESUME_AFTER);
    }

    fn transmit_control(&mut self, sink: &mut DatagramSink<'_>) -> bool {
        while let Some((to, datagram)) = self.control_queue.front() {
            if !sink(*to, datagram) {
                return false;
            }
            self.control_queue.pop();
        }
        true
    }

    fn transmit_to_all(&mut self, now: Instant, sink: &mut DatagramSink<'_>) -> bool {
        (0..self.peers.len()).all(|_| {
            self.cursor = (self.cursor + 1) % self.peers.len();
            self.transmit_to(now, self.cursor, sink)
        })
    }

    fn transmit_to(&mut self, now: Instant, index: usize, sink: &mut DatagramSink<'_>) -> bool {
        let own = self.config.node;
        let peer = &mut self.peers[index];
        let Some(session) = peer.session.as_mut().filter(|it| it.auth.is_some()) else {
            return true;
        };

        // This ping does not count as in flight, so that replayed announcements cannot fill the window.
        if let Some(address) = peer.candidate_address {
            let (_, datagram) = session.seal(own, peer.node, SessionFrame::Ping);
            if !sink(address, &datagram) {
                return false;
            }
            peer.candidate_address = None;
        }

        loop {
            let fragment = peer.send_queue.next_fragment();
            let id = fragment.map(|it| FragmentId {
                message: it.message,
                index: it.index,
            });
            // A delay must not use up the sender's congestion window.
            let may_wait = peer.ack_at.is_some() && peer.unacked_count < WINDOW_MIN;
            let frame = match fragment {
                Some(fragment) => SessionFrame::Fragment(fragment),
                None if peer.must_ping => SessionFrame::Ping,
                None if peer.unacked_count > 0 && !may_wait => SessionFrame::AckOnly,
                None => return true,
            };
            let (number, datagram) = session.seal(own, peer.node, frame);
            if !sink(session.address, &datagram) {
                return false;
            }
            if frame != SessionFrame::AckOnly {
                peer.send_queue.on_sent(now, number, id);
            }
            peer.must_ping = false;
            peer.unacked_count = 0;
            peer.ack_at = None;
        }
    }
}
