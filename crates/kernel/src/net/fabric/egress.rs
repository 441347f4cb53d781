//! The way out of a port: tags, flooding, what the port cannot do, queues.
//!
//! Invariant: a card lends only a part of its buffers, so that a slow port never stops it from
//! receiving. Beyond that, the longest queue loses its oldest packet.

use super::classes::LANE_MARKS;
use super::headers::{
    ETHERNET_BYTES, Headers, IPV4, IPV6, Mac, TAG_BYTES, VLAN_TAG, array_at, word_at,
};
use super::loss::Loss;
use super::packet::{Packet, tcp_payload_start};
use super::path::Path;
use super::port::{Attachment, PortKind};
use super::queues::Dequeued;
use super::tunnel::ALL_PEERS;
use super::{CARDS, PACKET_BUFFERS_MAX, POOL, rewrite};
use crate::net::ip::IPV6_HEADER_BYTES;
use crate::net::{segments, transport};
use rayos_base::network_port::Offload;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::protocol::TCP;

/// Frames that a device has at a time; the rest waits where a scheduler can choose.
const IN_FLIGHT_MAX: usize = 128;
/// A busy device is looked at again after as long as it has been silent, within these bounds.
const LOOK_AGAIN: (Duration, Duration) = (Duration::from_micros(50), Duration::from_millis(10));
/// A row of segments that takes a shaped port longer is cut, so that others get in between.
const ROW_LASTS_MAX: Duration = Duration::from_micros(250);
/// As in Linux; smaller segments only serve to multiply frames.
const SEGMENT_BYTES_LEAST: u16 = 48;

impl Path<'_> {
    /// Sends a frame without a tag out of a port of its switch.
    #[inline]
    pub(super) fn emit(&mut self, to: Attachment, vlan: u16, mut packet: Packet) {
        packet.label.peer = to.peer;
        if self.fabric.ports[to.index()].settings.untagged != Some(vlan) {
            let (_, _, priority) = LANE_MARKS[usize::from(packet.label.lane)];
            if rewrite::add_tag(&mut packet.frame, vlan, priority).is_none() {
                return self.lose(to.index(), packet, Loss::TooLarge);
            }
        }
        self.send(to.index(), packet);
    }

    /// The last port gets the frame itself.
    pub(super) fn flood(&mut self, from: usize, vlan: u16, packet: Packet) {
        self.fabric.counters.flooded += 1;
        let to = Mac::of(array_at(packet.frame.bytes(), 0).unwrap_or_default());
        let mut last = None;
        for index in 0..self.fabric.ports.len() {
            // The switch knows the addresses of its workloads, so they never see frames for others.
            if !(self.fabric.leads(from, index, vlan)
                && (to.is_group() || self.fabric.ports[index].is_uplink()))
            {
                continue;
            }
            if self.is_for_node(index, vlan, to)
                && let Some(copy) = self.copy(&packet)
            {
                self.give_to_stack(index, copy);
            }
            if let Some(earlier) = last.replace(Attachment::behind(index, ALL_PEERS))
                && let Some(copy) = self.copy(&packet)
            {
                self.emit(earlier, vlan, copy);
            }
        }
        match last {
            Some(last) => self.emit(last, vlan, packet),
            None => self.recycle(packet),
        }
    }

    /// Sends a frame as it is.
    pub(super) fn send(&mut self, index: usize, mut packet: Packet) {
        let (port, bytes) = (&self.fabric.ports[index], packet.frame.len());
        let excess = packet
            .wire_bytes()
            .saturating_sub(ETHERNET_BYTES + port.abilities.mtu);
        if !port.is_up {
            return self.lose(index, packet, Loss::Blocked);
        }
        if excess > 0
            && (excess > usize::from(TAG_BYTES)
                || word_at(packet.frame.bytes(), 12) != Some(VLAN_TAG))
        {
            return self.lose(index, packet, Loss::TooLarge);
        }
        match packet.frame.pending {
            Offload::Segments { segment_bytes, .. }
                if bytes > port.abilities.segments_bytes_max
                    || port.queues.pace.time_of(bytes) > ROW_LASTS_MAX
// The pool has too few large buffers to let them wait.
|| port.is_shaped && usize::from(packet.home) == POOL =>
            {
                return match self.send_segments(index, &packet, segment_bytes) {
                    Some(()) => self.recycle(packet),
                    None => self.lose(index, packet, Loss::Malformed),
                };
            }
            Offload::Checksum { .. } if !port.abilities.completes_checksums => {
                rewrite::complete_checksum(&mut packet.frame)
            }
            _ => {}
        }
        let must_wait = port.is_shaped || port.queues.count > 0;
        match must_wait || index < CARDS && (self.is_busy(index) || !self.may_lend(packet.home)) {
            true => self.enqueue(index, packet),
            false => self.deliver(index, packet),
        }
    }

    /// Does what a card with TSO would.
    #[inline(never)]
    fn send_segments(&mut self, index: usize, row: &Packet, segment_bytes: u16) -> Option<()> {
        let mut headers = Headers::default();
        headers.read(Attachment::default(), &row.frame).ok()?;
        let Headers {
            key,
            ip,
            transport: tcp,
            end,
            ..
        } = headers;
        let [source, destination] = key.addresses().filter(|_| key.protocol == TCP)?;
        let bytes = &row.frame.bytes()[..end];
        let (head, payload) = bytes.split_at_checked(tcp_payload_start(bytes, tcp))?;
        let size = usize::from(segment_bytes.max(SEGMENT_BYTES_LEAST));
        for (number, piece) in payload.chunks(size).enumerate() {
            let Some(mut segment) = self.packet_of(head, piece) else {
                break;
            };
            let bytes = segment.frame.bytes_mut();
            let length = bytes.len() - ip;
            if key.ether_type == IPV4 {
                rewrite::edit_ipv4(&mut bytes[ip..], 2, |_| length as u16);
                rewrite::edit_ipv4(&mut bytes[ip..], 4, |first| {
                    first.wrapping_add(number as u16)
                });
            } else {
                rewrite::put(bytes, ip + 4, (length - IPV6_HEADER_BYTES) as u16);
            }
            segments::adapt(
                &mut bytes[tcp..],
                number * size,
                (number + 1) * size >= payload.len(),
            );
            segment.frame.pending =
                transport::seal((source, destination), TCP, &mut bytes[tcp..], tcp, true);
            segment.label = row.label;
            self.send(index, segment);
        }
        Some(())
    }

    #[inline]
    fn is_busy(&self, index: usize) -> bool {
        self.fabric
            .cards
            .get(index)
            .is_some_and(|it| it.in_flight >= IN_FLIGHT_MAX)
    }

    #[inline]
    fn may_lend(&self, home: u8) -> bool {
        self.fabric.lent[usize::from(home)] < self.fabric.lendable[usize::from(home)]
    }

    #[inline(never)]
    fn enqueue(&mut self, index: usize, packet: Packet) {
        let home = packet.home;
        if !self.may_lend(home) {
            self.take_back();
        }
        let may_lend = self.may_lend(home);
        if !may_lend || self.fabric.store.used() == PACKET_BUFFERS_MAX {
            let ports = self
                .fabric
                .ports
                .iter()
                .enumerate()
                .filter(|(_, it)| it.queues.count > 0);
            let helps = |it: &Packet| may_lend || it.home == home;
            match ports
                .filter_map(|(port, it)| {
                    Some((it.queues.longest(&self.fabric.store, helps)?, port))
                })
                .max()
            {
                Some(((_, lane), port)) => self.evict(port, lane, Loss::QueueFull),
                None => return self.lose(index, packet, Loss::QueueFull),
            }
        }
        match self.fabric.ports[index]
            .queues
            .push(&mut self.fabric.store, packet)
        {
            Ok(()) => self.fabric.lent[usize::from(home)] += 1,
            Err(packet) => self.lose(index, packet, Loss::QueueFull),
        }
    }

    fn evict(&mut self, index: usize, lane: usize, loss: Loss) {
        if let Some(packet) = self.fabric.ports[index]
            .queues
            .take(&mut self.fabric.store, lane)
        {
            self.fabric.lent[usize::from(packet.home)] -= 1;
            self.lose(index, packet, loss);
        }
    }

    pub(super) fn drop_queued(&mut self, index: usize) {
        while let Some((_, lane)) = self.fabric.ports[index]
            .queues
            .longest(&self.fabric.store, |_| true)
        {
            self.evict(index, lane, Loss::Blocked);
        }
    }

    #[inline]
    fn deliver(&mut self, index: usize, packet: Packet) {
        let port = &mut self.fabric.ports[index];
        port.sent += 1;
        port.queues.shares[usize::from(packet.label.lane)].sent_bytes += packet.frame.len() as u64;
        let Some(card) = self.fabric.cards.get_mut(index) else {
            return self.deliver_here(index, packet);
        };
        self.fabric.lent[usize::from(packet.home)] += 1;
        card.in_flight += 1;
        card.outbox.push(packet);
    }

    #[inline(never)]
    fn deliver_here(&mut self, index: usize, packet: Packet) {
        let fabric = &mut *self.fabric;
        fabric.flows.on_sent(
            packet.label.flow,
            (fabric.clock)().since(packet.label.since),
        );
        let port = &fabric.ports[index];
        match (port.kind, port.network, port.hardware) {
            // A workload must not become the node's IPv6 router.
            (PortKind::Gateway, ..) if word_at(packet.frame.bytes(), 12) == Some(IPV6) => {
                self.recycle(packet)
            }
            (PortKind::Gateway, Some(network), _) => self.give_to_stack(CARDS + network, packet),
            (PortKind::Tunnel, Some(network), _) => self.enter_tunnel(network, index, packet),
            (_, _, Some(to))
                if self
                    .inlet
                    .out
                    .stack
                    .stations
                    .deliver_to(to.bytes(), &packet.frame)
                    .is_some() =>
            {
                fabric.counters.copied_bytes += packet.frame.len() as u64;
                fabric.has_more = true;
                self.recycle(packet);
            }
            _ => self.lose(index, packet, Loss::QueueFull),
        }
    }

    /// Sends what the queues of a port may send now; says when there is more.
    fn serve_queues(&mut self, index: usize) -> Option<Instant> {
        while self.fabric.ports[index].queues.count > 0 {
            if self.is_busy(index) {
                let silent = self
                    .now
                    .since(*self.fabric.cards[index].busy_since.get_or_insert(self.now));
                return Some(self.now + silent.clamp(LOOK_AGAIN.0, LOOK_AGAIN.1));
            }
            let (packet, is_late) = match self.fabric.ports[index]
                .queues
                .pop(self.now, &mut self.fabric.store)?
            {
                Dequeued::Wait(until) => return Some(until),
                Dequeued::Send(packet) => (packet, false),
                Dequeued::Drop(packet) => (packet, true),
            };
            self.fabric.lent[usize::from(packet.home)] -= 1;
            match is_late {
                true => self.lose(index, packet, Loss::Delay),
                false => self.deliver(index, packet),
            }
        }
        None
    }

    /// Ends a batch: serves the queues, and tells the devices.
    pub(super) fn flush(&mut self) {
        self.take_own();
        self.fabric.serve_at = None;
        if self.fabric.store.used() > 0 {
            self.take_back();
            self.fabric.serve_at = (0..self.fabric.ports.len())
                .filter_map(|it| self.serve_queues(it))
                .min();
        }
        for card in 0..CARDS {
            if !self.fabric.cards[card].outbox.is_empty() {
                self.hand_to_card(card);
            }
        }
        self.take_back();
        for (index, card) in self.fabric.cards.iter_mut().enumerate() {
            let lent = self.fabric.lent[index];
            if core::mem::replace(&mut card.known_lent, lent) + lent > 0
                && let Some(port) = self.inlet.out.ports.port(index)
            {
                port.set_lent(lent);
                port.flush();
            }
        }
    }

    fn hand_to_card(&mut self, index: usize) {
        let fabric = &mut *self.fabric;
        let (card, now) = (&mut fabric.cards[index], (fabric.clock)());
        let mut port = self.inlet.out.ports.port(index);
        for Packet { frame, home, label } in card.outbox.drain(..) {
            fabric.flows.on_sent(label.flow, now.since(label.since));
            let sent = match &mut port {
                // The card wakes the stack when one of its own send buffers is free again.
                Some(port) if label.is_own && usize::from(home) == index => {
                    let offload = frame.pending;
                    port.transmit(frame, offload);
                    fabric.lent[index] -= 1;
                    card.in_flight -= 1;
                    Ok(())
                }
                Some(port) => port.transmit_borrowed(frame, home),
                None => Err(frame),
            };
            if let Err(frame) = sent {
                card.in_flight -= 1;
                fabric.losses[Loss::QueueFull as usize] += 1;
                fabric.returned.push((home, frame));
            }
        }
        if card.in_flight == 0 {
            card.busy_since = None;
        }
        if let Some(port) = port {
            port.flush();
        }
    }

    /// Brings the memory of sent frames home.
    fn take_back(&mut self) {
        let (fabric, out) = (&mut *self.fabric, &mut self.inlet.out);
        for (index, card) in fabric.cards.iter_mut().enumerate() {
            if card.in_flight > card.outbox.len()
                && let Some(port) = out.ports.port(index)
            {
                let before = fabric.returned.len();
                port.return_borrowed(&mut fabric.returned);
                card.in_flight -= fabric.returned.len() - before;
                card.busy_since.take_if(|_| fabric.returned.len() > before);
            }
        }
        while let Some((home, frame)) = fabric.returned.pop() {
            let lent = &mut fabric.lent[usize::from(home)];
            *lent -= 1;
            out.recycle_frame(home.into(), frame);
            // Its neighbours are mostly of the same card, which is then looked up once.
            if let Some(port) = out.ports.port(home.into()) {
                while let Some((_, frame)) = fabric.returned.pop_if(|it| it.0 == home) {
                    *lent -= 1;
                    port.recycle(frame);
                }
            }
        }
    }
}
