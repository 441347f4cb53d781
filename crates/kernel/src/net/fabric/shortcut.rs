//! A forwarding core passes frames from card to card, by given verdicts.
//!
//! It decides nothing. Frames without a verdict wait for the control loop, which hands them back with one,
//! or takes them over. While too many wait, the core leaves new ones in the rings.
//! Invariant: the frames of a flow that the core forwards keep their order.

use super::classes::LANE_MARKS;
use super::decide::{FlowVerdict, Way};
use super::flows::FlowCache;
use super::headers::{ETHERNET_BYTES, Headers, TAG_BYTES};
use super::packet::Packet;
use super::path::BATCH;
use super::port::{Abilities, Attachment};
use super::{CARDS, VIRTUAL_NETWORKS_MAX, rewrite};
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::network_port::{Frame, Offload, QueuePair};
use rayos_base::time::Instant;

/// The cards as a core sees them.
#[derive(Clone, Copy, Default)]
pub struct Wiring {
    /// `None` where frames must leave through the loop: the card is down or shaped.
    pub exits: [Option<Exit>; CARDS],
    pub entries: [Entry; CARDS],
    /// Networks with a mirror port or a limit.
    pub is_watched: [bool; VIRTUAL_NETWORKS_MAX],
}

#[derive(Clone, Copy)]
pub struct Exit {
    pub untagged: Option<u16>,
    pub abilities: Abilities,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Entry {
    /// The loop must see each frame.
    #[default]
    Watched,
    ByVerdict,
    /// All frames leave by that card, unread.
    Direct(usize),
}

impl Wiring {
    /// The card by which a core may send such a flow.
    #[inline]
    pub fn exit_of(&self, verdict: &FlowVerdict) -> Option<usize> {
        let card = match verdict.way {
            Way::Port(to) => to.index(),
            Way::Wire(card) => card.into(),
            _ => return None,
        };
        let entered = verdict.hop.and_then(|it| it.network);
        let is_plain = !verdict.is_once
            && !verdict.is_shared
            && entered.is_none_or(|it| !self.is_watched[usize::from(it)]);
        self.exits.get(card)?.filter(|_| is_plain).map(|_| card)
    }
}

impl Exit {
    /// Can the card send it as it is, once it is `growth` bytes longer?
    #[inline]
    fn takes(&self, packet: &Packet, growth: usize) -> bool {
        let can = &self.abilities;
        packet.wire_bytes() <= ETHERNET_BYTES + can.mtu
            && match packet.frame.pending {
                Offload::Nothing => true,
                Offload::Checksum { .. } => can.completes_checksums,
                Offload::Segments { .. } => packet.frame.len() + growth <= can.segments_bytes_max,
            }
    }
}

/// Why a frame waits for the loop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Miss {
    NoVerdict,
    /// No verdict would let the core send this one.
    Special,
}

/// Frames of each card since the loop has last taken the counts.
#[derive(Default)]
pub struct Tally {
    pub received: [u64; CARDS],
    pub sent: [u64; CARDS],
    pub dropped: [u64; CARDS],
}

pub struct Shortcut {
    pub pairs: [Option<QueuePair>; CARDS],
    pub wiring: Wiring,
    pub flows: FlowCache,
    pub missed: Vec<(Packet, Miss)>,
    /// Frames that the loop has handed back; they are older than those in the rings.
    pub again: Vec<Packet>,
    pub tally: Tally,
    outboxes: [Vec<Packet>; CARDS],
    returned: Vec<(u8, Frame)>,
}

impl Shortcut {
    pub fn new(flows: FlowCache) -> Self {
        Self {
            pairs: Default::default(),
            wiring: Wiring::default(),
            flows,
            missed: Vec::with_capacity(2 * BATCH),
            again: Vec::new(),
            tally: Tally::default(),
            outboxes: Default::default(),
            returned: Vec::new(),
        }
    }

    pub fn round(&mut self, clock: &dyn Fn() -> Instant) {
        let (now, mut batch) = (clock(), take(&mut self.again));
        for card in 0..CARDS {
            if let Some(pair) = self.pairs[card]
                .as_ref()
                .filter(|_| self.missed.len() < BATCH)
            {
                pair.with(|pair| {
                    let frames = core::iter::from_fn(|| pair.receive()).take(BATCH);
                    batch.extend(frames.map(|frame| {
                        let mut packet = Packet::new(card, frame);
                        packet.label.since = now;
                        packet
                    }));
                });
            }
        }
        for mut packet in batch.drain(..) {
            match self.prepare(now, &mut packet) {
                Ok(card) => self.outboxes[card].push(packet),
                Err(miss) => self.missed.push((packet, miss)),
            }
        }
        self.again = batch;
        (0..CARDS).for_each(|card| self.send(card, clock));
        self.bring_home();
    }

    /// Rewrites a frame for the card that it returns; a frame that is refused is unchanged.
    #[inline]
    fn prepare(&mut self, now: Instant, packet: &mut Packet) -> Result<usize, Miss> {
        let (from, wiring) = (usize::from(packet.home), &self.wiring);
        let exit_for = |card: usize, packet: &Packet, growth| {
            let exit = wiring.exits[card].filter(|it| it.takes(packet, growth));
            exit.ok_or(Miss::Special)
        };
        match wiring.entries[from] {
            Entry::Watched => return Err(Miss::Special),
            Entry::Direct(card) => return exit_for(card, packet, 0).map(|_| card),
            Entry::ByVerdict => {}
        }
        let mut headers = Headers::default();
        if headers.read(Attachment::at(from), &packet.frame).is_err() || headers.is_notable {
            return Err(Miss::Special);
        }
        let tag = self.flows.find(&headers.key);
        let verdict = *self.flows.verdict(now, tag).ok_or(Miss::NoVerdict)?;
        let card = wiring.exit_of(&verdict).ok_or(Miss::Special)?;
        let exit = exit_for(card, packet, TAG_BYTES.into())?;
        if verdict
            .hop
            .is_some_and(|it| it.obstacle(&headers, packet).is_some())
        {
            return Err(Miss::Special);
        }
        self.flows.on_packet(now, tag, packet.frame.len());
        packet.label.flow = tag;
        if let Some(class) = verdict.mark {
            let ip = &mut packet.frame.bytes_mut()[headers.ip..];
            rewrite::set_dscp(ip, headers.key.ether_type, class.dscp());
        }
        if let Some(hop) = &verdict.hop {
            hop.rewrite(&headers, packet);
        }
        if verdict.vlan != 0 || verdict.hop.is_some() {
            rewrite::remove_tag(&mut packet.frame, &headers);
        }
        if matches!(verdict.way, Way::Port(_)) && exit.untagged != Some(verdict.vlan) {
            let (_, _, priority) = LANE_MARKS[usize::from(verdict.lane)];
            let tagged = rewrite::add_tag(&mut packet.frame, verdict.vlan, priority);
            invariant!(tagged.is_some(), "a card's buffer has no room for a tag");
        }
        Ok(card)
    }

    fn send(&mut self, card: usize, clock: &dyn Fn() -> Instant) {
        let Some(pair) = &self.pairs[card] else {
            return;
        };
        pair.with(|pair| {
            if !self.outboxes[card].is_empty() {
                let now = clock();
                for Packet { frame, home, label } in self.outboxes[card].drain(..) {
                    self.tally.received[usize::from(home)] += 1;
                    self.flows.on_sent(label.flow, now.since(label.since));
                    match pair.transmit_borrowed(frame, home) {
                        Ok(()) => self.tally.sent[card] += 1,
                        Err(frame) => {
                            self.tally.dropped[card] += 1;
                            self.returned.push((home, frame));
                        }
                    }
                }
            }
            pair.flush();
            pair.return_borrowed(&mut self.returned);
        });
    }

    /// Takes back a frame that the loop does not need any more.
    pub fn release(&mut self, packet: Packet) {
        self.returned.push((packet.home, packet.frame));
    }

    fn bring_home(&mut self) {
        for (card, pair) in self.pairs.iter().enumerate() {
            if let Some(pair) = pair.as_ref().filter(|_| !self.returned.is_empty()) {
                let own = self.returned.extract_if(.., |it| usize::from(it.0) == card);
                pair.with(|pair| own.for_each(|(_, frame)| pair.recycle(frame)));
            }
        }
    }
}

impl Drop for Shortcut {
    fn drop(&mut self) {
        let missed = take(&mut self.missed).into_iter().map(|it| it.0);
        missed
            .chain(take(&mut self.again))
            .for_each(|it| self.release(it));
        self.bring_home();
    }
}
