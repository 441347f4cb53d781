//! Messages between nodes that have agreed on keys.

use crate::arrivals::Fate;
use crate::content::{Content, Part, Piece};
use crate::datagram::{Body, Repr};
use crate::departures::PieceId;
use crate::session::Bytes;
use crate::{CLUSTER_MESSAGE_BYTES_MAX, Channel, RESUME_AFTER, Refused, Transport};
use rayos_base::time::Instant;
use rayos_socket::packet::Endpoint;

/// Takes a datagram on its way, or says that no more can leave now.
pub type Wire<'a> = dyn FnMut(Endpoint, &[u8]) -> bool + 'a;

impl Transport {
    /// Sends a message to a node. It arrives once, or not at all if the node does not answer
    /// within a second; after a loss, later ones may overtake it.
    pub fn send(&mut self, node: u8, channel: Channel, message: &[u8]) -> Result<(), Refused> {
        let peer = self.peers.iter_mut().find(|peer| peer.node == node);
        let peer = peer.ok_or(Refused::Unknown)?;
        let result = if message.len() > CLUSTER_MESSAGE_BYTES_MAX {
            Err(Refused::TooLong)
        } else if !peer.has_joined {
            Err(Refused::Gone)
        } else if !peer.departures.has_room() {
            Err(Refused::Full)
        } else {
            self.outgoing.take(message.len()).ok_or(Refused::Full)
        };
        let mut copy = result.inspect_err(|_| peer.counters.refused += 1)?;
        copy.bytes_mut().copy_from_slice(message);
        peer.departures.push(self.now, channel, copy);
        peer.counters.sent += 1;
        peer.counters.sent_bytes += message.len() as u64;
        Ok(())
    }

    /// Messages that are on their way to a node.
    pub fn backlog(&self, node: u8) -> usize {
        let peer = self.peers.iter().find(|peer| peer.node == node);
        peer.map_or(0, |peer| peer.departures.backlog())
    }

    /// Those of them that take more than one datagram.
    pub fn long_backlog(&self, node: u8) -> usize {
        let peer = self.peers.iter().find(|peer| peer.node == node);
        peer.map_or(0, |peer| peer.departures.long_backlog())
    }

    /// Shows the oldest message of a channel with the number of its sender; the next call
    /// forgets it.
    pub fn take(&mut self, channel: Channel) -> Option<(u8, &[u8])> {
        self.arrivals.take(channel)
    }

    pub(crate) fn on_sealed(&mut self, at: Endpoint, datagram: &[u8], repr: &Repr<'_>) {
        let Body::Sealed {
            session: name,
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
        let answered = peer.answered.as_ref().map(|answered| &answered.session);
        let sessions = peer.session.iter().chain(answered);
        let Some(session) = sessions.into_iter().find(|session| session.name() == name) else {
            self.counters.late += 1;
            return;
        };
        if session.received.has(number) != Some(false) {
            self.counters.replayed += 1;
            return;
        }
        let mut copy = Bytes::new();
        let opened = copy.extend_from_slice(datagram).ok();
        let Some(text) = opened.and_then(|()| session.open(number, &mut copy)) else {
            self.counters.damaged += 1;
            return;
        };
        let is_first = peer
            .answered
            .as_ref()
            .is_some_and(|it| it.session.name() == name);
        if let Some(answered) = peer.answered.take_if(|_| is_first) {
            self.adopt(now, index, answered.session);
        }
        self.on_heard(now, index);
        self.on_content(now, index, number, at, text);
    }

    fn on_content(&mut self, now: Instant, index: usize, number: u64, at: Endpoint, text: &[u8]) {
        let Some(content) = Content::parse(text) else {
            self.counters.unknown += 1;
            return;
        };
        let peer = &mut self.peers[index];
        let confirmed = &content.received;
        peer.departures
            .on_confirmed(now, confirmed, &mut self.outgoing);
        let is_kept = match content.part {
            Part::Nothing => true,
            Part::Ping => {
                peer.must_confirm = true;
                true
            }
            Part::Piece(piece) => self.on_piece(now, index, &piece),
            Part::Unknown => {
                self.counters.unknown += 1;
                peer.must_confirm = true;
                true
            }
        };
        let peer = &mut self.peers[index];
        if let Some(session) = peer.session.as_mut().filter(|_| is_kept) {
            if number >= session.received.end {
                session.address = at;
                peer.address = at;
            }
            session.received.add(number);
        }
    }

    /// Says whether it may be confirmed.
    fn on_piece(&mut self, now: Instant, index: usize, piece: &Piece<'_>) -> bool {
        let peer = &mut self.peers[index];
        peer.must_confirm = true;
        if peer.completed.has(piece.message) != Some(false) {
            return true;
        }
        match self.arrivals.on_piece(now, peer.node, piece) {
            Fate::Kept => true,
            Fate::Completed => {
                peer.completed.add(piece.message);
                peer.counters.received += 1;
                peer.counters.received_bytes += u64::from(piece.total);
                true
            }
            Fate::Refused => false,
        }
    }

    /// Hands over what is to leave, each node in turn, until the wire takes no more.
    pub fn transmit(&mut self, now: Instant, wire: &mut Wire<'_>) {
        self.now = now;
        let is_done = self.transmit_greetings(wire) && self.transmit_to_all(now, wire);
        self.resume_at = (!is_done).then(|| now + RESUME_AFTER);
    }

    fn transmit_greetings(&mut self, wire: &mut Wire<'_>) -> bool {
        while let Some((to, datagram)) = self.greetings.front() {
            if !wire(*to, datagram) {
                return false;
            }
            self.greetings.pop();
        }
        true
    }

    fn transmit_to_all(&mut self, now: Instant, wire: &mut Wire<'_>) -> bool {
        (0..self.peers.len()).all(|_| {
            self.turn = (self.turn + 1) % self.peers.len();
            self.transmit_to(now, self.turn, wire)
        })
    }

    fn transmit_to(&mut self, now: Instant, index: usize, wire: &mut Wire<'_>) -> bool {
        let (own, peer) = (self.setup.node, &mut self.peers[index]);
        let Some(session) = &mut peer.session else {
            return true;
        };
        while let Some(piece) = peer.departures.next_piece() {
            let id = PieceId {
                message: piece.message,
                index: piece.index,
            };
            let (number, datagram) = session.seal(own, peer.node, Part::Piece(piece));
            if !wire(session.address, &datagram) {
                return false;
            }
            peer.departures.on_sent(now, number, Some(id));
            peer.must_confirm = false;
            peer.must_ping = false;
        }
        if !peer.must_ping && !peer.must_confirm {
            return true;
        }
        let part = match peer.must_ping {
            true => Part::Ping,
            false => Part::Nothing,
        };
        let (number, datagram) = session.seal(own, peer.node, part);
        if !wire(session.address, &datagram) {
            return false;
        }
        if peer.must_ping {
            peer.departures.on_sent(now, number, None);
        }
        peer.must_ping = false;
        peer.must_confirm = false;
        true
    }
}
