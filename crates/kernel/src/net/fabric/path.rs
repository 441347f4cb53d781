//! The fast path: takes batches of frames, and looks up what becomes of each.

use super::decide::{FlowVerdict, Way};
use super::headers::Headers;
use super::loss::Loss;
use super::packet::Packet;
use super::port::{Attachment, NODE};
use super::{CARDS, Fabric, PACKET_BUFFERS_MAX, POOL, rewrite};
use crate::net::inlet::Inlet;
use rayos_base::limits::FRAMES_A_TICK_MAX;
use rayos_base::time::{Duration, Instant};

/// Frames of one card between two notifications of the devices.
pub const BATCH: usize = 64;
/// How long a tick goes on forwarding or polling while the node itself gets nothing.
const TURN: Duration = Duration::from_micros(500);
const ROUNDS_MAX: usize = 512;

/// The fabric with all that a frame can reach.
pub struct Path<'a> {
    pub fabric: &'a mut Fabric,
    pub inlet: Inlet<'a>,
    pub now: Instant,
}

impl Path<'_> {
    pub fn receive(&mut self) {
        let until = self.now + TURN;
        let is_polled = self.fabric.cards.iter().any(|it| it.is_polled);
        self.fabric.has_more = false;
        let mut taken = 0;
        (0..self.fabric.cores.len()).for_each(|it| self.help_core(it));
        for _ in 0..ROUNDS_MAX {
            let most = (0..CARDS)
                .map(|card| self.receive_batch(card))
                .max()
                .unwrap_or(0);
            if most == 0 && (!is_polled || self.fabric.has_more) {
                // What was delivered is seen later in this tick.
                self.fabric.has_more = false;
                return;
            }
            taken += most;
            self.now = (self.fabric.clock)();
            let is_enough =
                taken >= FRAMES_A_TICK_MAX || self.inlet.out.stack.udp.needs_reading(taken);
            if self.now >= until || self.fabric.has_more && is_enough {
                break;
            }
        }
        self.fabric.has_more = true;
    }

    /// Says how many frames the card had.
    pub fn receive_batch(&mut self, card: usize) -> usize {
        if self.fabric.ports[card].name.is_empty() {
            return 0;
        }
        if let Some(port) = self.inlet.out.ports.port(card) {
            self.fabric
                .batch
                .extend(core::iter::from_fn(|| port.receive()).take(BATCH));
        }
        let count = self.fabric.batch.len();
        if count > 0 {
            self.fabric.counters.batches += 1;
            let mut batch = core::mem::take(&mut self.fabric.batch);
            for frame in batch.drain(..) {
                self.on_packet(Attachment::at(card), Packet::new(card, frame));
            }
            self.fabric.batch = batch;
            self.flush();
        }
        count
    }

    /// Takes in what the node's stack has sent.
    pub fn take_own(&mut self) {
        for _ in 0..2 * PACKET_BUFFERS_MAX {
            let Some((port, mut packet)) = self.inlet.out.stack.junction.waiting.pop_front() else {
                return;
            };
            packet.label.is_own = true;
            let gateway =
                |network: usize| Some(self.fabric.switches[network].gateway.as_ref()?.port);
            match port.checked_sub(CARDS).map_or(Some(port), gateway) {
                Some(port) => self.on_packet(Attachment::behind(port, NODE), packet),
                None => self.recycle(packet),
            }
        }
    }

    pub fn on_packet(&mut self, origin: Attachment, mut packet: Packet) {
        self.fabric.counters.frames += 1;
        packet.label.since = self.now;
        let from = origin.index();
        let port = &mut self.fabric.ports[from];
        port.received += u64::from(origin.peer != NODE || from >= CARDS);
        let (is_direct, partner) = (port.is_direct, port.partner);
        let watched = port.network.filter(|_| port.is_watched);
        if let Some(network) = watched {
            self.mirror(network, &packet);
        }
        if is_direct {
            return match partner.filter(|_| origin.peer != NODE) {
                None => self.lose(from, packet, Loss::Blocked),
                Some(_) if self.is_over_limit(watched, from, &packet) => {
                    self.lose(from, packet, Loss::Limit)
                }
                Some(partner) => self.send(partner, packet),
            };
        }
        let mut headers = Headers::default();
        if let Err(loss) = headers.read(origin, &packet.frame) {
            return match self.fabric.ports[from].network {
                None if origin.peer != NODE => self.give_to_stack(from, packet),
                _ => self.lose(from, packet, loss),
            };
        }
        let verdict = self.look_up(&headers, &mut packet);
        self.follow(&verdict, &headers, packet);
    }

    #[inline]
    pub fn look_up(&mut self, headers: &Headers, packet: &mut Packet) -> FlowVerdict {
        let flows = &mut self.fabric.flows;
        packet.label.flow = flows.find(&headers.key);
        match flows.on_packet(self.now, packet.label.flow, packet.frame.len()) {
            Some(verdict) if !headers.is_notable => *verdict,
            _ => self.decide(headers, packet),
        }
    }

    #[inline]
    pub fn follow(&mut self, verdict: &FlowVerdict, headers: &Headers, mut packet: Packet) {
        let (origin, from) = (headers.key.origin, headers.key.origin.index());
        let port = &self.fabric.ports[from];
        let watched = port.network.filter(|_| port.is_watched);
        packet.label.lane = verdict.lane;
        if verdict.is_shared
            && let Some(copy) = self.copy(&packet)
        {
            match origin.peer {
                NODE => self.send(from, copy),
                _ => self.give_to_stack(from, copy),
            }
        }
        match verdict.vlan != 0 && self.is_over_limit(watched, from, &packet) {
            true => self.lose(from, packet, Loss::Limit),
            false => self.carry_out(verdict, headers, packet),
        }
    }

    #[inline]
    fn is_over_limit(&mut self, watched: Option<usize>, from: usize, packet: &Packet) -> bool {
        watched.is_some_and(|network| {
            let limits = [
                &mut self.fabric.ports[from].settings.limit,
                &mut self.fabric.switches[network].limit,
            ];
            !limits
                .into_iter()
                .all(|it| it.maybe_admit(self.now, packet.frame.len()))
        })
    }

    #[inline]
    fn carry_out(&mut self, verdict: &FlowVerdict, headers: &Headers, mut packet: Packet) {
        let from = headers.key.origin.index();
        if let Some(class) = verdict.mark {
            rewrite::set_dscp(
                &mut packet.frame.bytes_mut()[headers.ip..],
                headers.key.ether_type,
                class.dscp(),
            );
        }
        if let Some(hop) = &verdict.hop
            && let Err(loss) = self.take_hop(hop, headers, &mut packet)
        {
            return self.lose(from, packet, loss);
        }
        if (verdict.vlan != 0 || verdict.hop.is_some()) && !matches!(verdict.way, Way::Service) {
            rewrite::remove_tag(&mut packet.frame, headers);
        }
        match verdict.way {
            Way::Port(to) => self.emit(to, verdict.vlan, packet),
            Way::Flood(from) => self.flood(from.into(), verdict.vlan, packet),
            Way::Wire(card) => self.send(card.into(), packet),
            Way::Stack(card) => self.give_to_stack(card.into(), packet),
            Way::Unwrap => self.leave_tunnel(headers, packet),
            Way::Resolve => self.resolve(verdict.hop, packet),
            Way::Drop(loss) => self.lose(from, packet, loss),
            Way::Service => match self.serve(headers, verdict.vlan, &packet) {
                Ok(()) => self.recycle(packet),
                Err(loss) => self.lose(from, packet, loss),
            },
        }
    }

    /// `port` is the stack's number of a card or a gateway.
    pub fn give_to_stack(&mut self, port: usize, packet: Packet) {
        self.fabric.has_more = true;
        let (stations, frame) = (&mut self.inlet.out.stack.stations, &packet.frame);
        match port < CARDS && stations.deliver(port, frame.bytes(), frame.pending) {
            true => self.recycle(packet),
            false => self.inlet.on_carrier(port, packet.into_carrier()),
        }
    }

    /// An empty packet; the lack of a buffer is counted.
    pub fn new_packet(&mut self, bytes: usize) -> Option<Packet> {
        let frame = self.inlet.out.stack.junction.pool.take(bytes);
        self.fabric.losses[Loss::NoBuffer as usize] += u64::from(frame.is_none());
        let mut packet = Packet::new(POOL, frame?);
        packet.label.since = self.now;
        Some(packet)
    }

    /// A packet with a copy of these pieces.
    pub fn packet_of(&mut self, head: &[u8], rest: &[u8]) -> Option<Packet> {
        let mut packet = self.new_packet(head.len() + rest.len())?;
        packet.frame.bytes_mut()[..head.len()].copy_from_slice(head);
        packet.frame.bytes_mut()[head.len()..].copy_from_slice(rest);
        self.fabric.counters.copied_bytes += packet.frame.len() as u64;
        Some(packet)
    }

    pub fn copy(&mut self, packet: &Packet) -> Option<Packet> {
        let mut copy = self.packet_of(packet.frame.bytes(), &[])?;
        (copy.label, copy.frame.pending) = (packet.label, packet.frame.pending);
        Some(copy)
    }

    pub fn recycle(&mut self, packet: Packet) {
        self.inlet
            .out
            .recycle_frame(packet.home.into(), packet.frame);
    }

    pub fn lose(&mut self, port: usize, packet: Packet, loss: Loss) {
        self.fabric.losses[loss as usize] += 1;
        let port = &mut self.fabric.ports[port];
        port.dropped += 1;
        if matches!(loss, Loss::QueueFull | Loss::Delay) {
            port.queues.shares[usize::from(packet.label.lane)].dropped += 1;
        }
        self.recycle(packet);
    }

    pub fn mirror(&mut self, network: usize, packet: &Packet) {
        if let Some(mirror) = &mut self.fabric.switches[network].mirror {
            self.fabric.counters.copied_bytes +=
                mirror.record(self.now, packet.frame.bytes()) as u64;
        }
    }
}
