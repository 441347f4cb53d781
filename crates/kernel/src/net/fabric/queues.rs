//! The queues of a port, and the schedulers that choose among them.

use super::classes::{LANES, Pace, SWITCH_LANE};
use super::codel::Codel;
use super::packet::{Packet, PacketList, PacketStore};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use serde::{Deserialize, Serialize};

/// FQ-CoDel hashes flows into so many queues, which follow those of the classes.
const FLOW_LANES: usize = 128;
const FRAME_BYTES: usize = 1514;
/// What a weight of 1 may send in a round of DRR.
const QUANTUM_BYTES: i64 = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Discipline {
    #[default]
    Priority,
    /// Weighted fair queueing, self-clocked (Golestani 1994).
    Wfq,
    /// Deficit round-robin (Shreedhar and Varghese 1995).
    Drr,
    /// RFC 8290; it knows flows, not classes.
    FqCodel,
}

impl Discipline {
    pub const ALL: [Self; 4] = [Self::Priority, Self::Wfq, Self::Drr, Self::FqCodel];

    pub const fn name(self) -> &'static str {
        ["priority", "wfq", "drr", "fq-codel"][self as usize]
    }
}

/// The settings and counts of one class at one port.
#[derive(Clone, Copy, Default)]
pub struct ClassShare {
    pub weight: u8,
    pub pace: Pace,
    pub waiting: usize,
    pub sent_bytes: u64,
    pub dropped: u64,
}

#[derive(Clone, Copy, Default)]
struct Lane {
    packets: PacketList,
    /// WFQ: the virtual time at which its first packet starts.
    start: u64,
    deficit: i64,
    is_listed: bool,
    codel: Codel,
}

pub enum Dequeued {
    Send(Packet),
    Drop(Packet),
    /// Nothing before this time.
    Wait(Instant),
}

#[derive(Default)]
pub struct PortQueues {
    /// Changed only while nothing waits.
    pub discipline: Discipline,
    pub pace: Pace,
    pub shares: [ClassShare; LANES],
    pub count: usize,
    lanes: Vec<Lane>,
    virtual_time: u64,
    cursor: usize,
    /// FQ-CoDel: lanes that have just become busy, and the others.
    turns: [VecDeque<usize>; 2],
}

impl PortQueues {
    pub fn new() -> Self {
        let share = |weight| ClassShare {
            weight,
            ..ClassShare::default()
        };
        Self {
            shares: [1, 1, 2, 4, 8, 16, 32, 1].map(share),
            ..Self::default()
        }
    }

    pub fn is_shaped(&self) -> bool {
        self.shares
            .iter()
            .map(|it| &it.pace)
            .chain([&self.pace])
            .any(|it| it.bytes_per_s.is_some())
    }

    pub fn push(&mut self, store: &mut PacketStore, packet: Packet) -> Result<(), Packet> {
        let class = usize::from(packet.label.lane);
        let index =
            match self.discipline == Discipline::FqCodel && class != usize::from(SWITCH_LANE) {
                true => LANES + packet.label.flow.hash as usize % FLOW_LANES,
                false => class,
            };
        if index >= self.lanes.len() {
            self.lanes.resize(
                if index < LANES {
                    LANES
                } else {
                    LANES + FLOW_LANES
                },
                Lane::default(),
            );
        }
        let lane = &mut self.lanes[index];
        store.push(&mut lane.packets, packet)?;
        if lane.packets.count == 1 {
            lane.start = self.virtual_time;
        }
        if index >= LANES && !lane.is_listed {
            (lane.is_listed, lane.deficit) = (true, FRAME_BYTES as i64);
            self.turns[0].push_back(index);
        }
        self.count += 1;
        self.shares[class].waiting += 1;
        Ok(())
    }

    /// The length and number of the longest lane whose first packet is wanted.
    pub fn longest(
        &self,
        store: &PacketStore,
        is_wanted: impl Fn(&Packet) -> bool,
    ) -> Option<(usize, usize)> {
        let lanes = self
            .lanes
            .iter()
            .enumerate()
            .filter(|(_, it)| it.packets.count > 0);
        let lanes = lanes.filter(|(_, it)| store.first(&it.packets).is_some_and(&is_wanted));
        lanes.map(|(index, it)| (it.packets.count, index)).max()
    }

    /// The oldest packet of a lane.
    #[inline]
    pub fn take(&mut self, store: &mut PacketStore, lane: usize) -> Option<Packet> {
        let packet = store.pop(&mut self.lanes[lane].packets)?;
        self.count -= 1;
        self.shares[usize::from(packet.label.lane)].waiting -= 1;
        Some(packet)
    }

    pub fn pop(&mut self, now: Instant, store: &mut PacketStore) -> Option<Dequeued> {
        if self.count == 0 {
            return None;
        }
        let Some(index) = self.choose(now, store) else {
            let at = (0..LANES).filter_map(|it| self.ready_at(it)).min();
            return Some(Dequeued::Wait(at.unwrap_or(self.pace.ready_at(0))));
        };
        if self.discipline == Discipline::Wfq && index != usize::from(SWITCH_LANE) {
            self.virtual_time = self.virtual_time.max(self.finish(store, index));
            self.lanes[index].start = self.virtual_time;
        }
        let packet = self.take(store, index)?;
        let (lane, bytes) = (&mut self.lanes[index], packet.frame.len());
        if index >= LANES
            && lane
                .codel
                .drops(now, now.since(packet.label.since), lane.packets.count == 0)
        {
            return Some(Dequeued::Drop(packet));
        }
        if matches!(self.discipline, Discipline::Drr | Discipline::FqCodel) {
            lane.deficit -= bytes as i64;
        }
        self.pace.charge(now, bytes);
        if let Some(share) = self.shares.get_mut(index) {
            share.pace.charge(now, bytes);
        }
        Some(Dequeued::Send(packet))
    }

    /// When the rates let a class send; `None` if it has nothing.
    #[inline]
    fn ready_at(&self, index: usize) -> Option<Instant> {
        // A higher class may run up more debt, so it does not wait until a lower one's frame is paid for.
        let is_ranked =
            self.discipline == Discipline::Priority || index == usize::from(SWITCH_LANE);
        let debt = if is_ranked {
            index * 2 * FRAME_BYTES
        } else {
            0
        };
        (self.lanes[index].packets.count > 0).then(|| {
            self.pace
                .ready_at(debt)
                .max(self.shares[index].pace.ready_at(0))
        })
    }

    #[inline]
    fn is_ready(&self, now: Instant, index: usize) -> bool {
        self.ready_at(index).is_some_and(|at| at <= now)
    }

    fn choose(&mut self, now: Instant, store: &PacketStore) -> Option<usize> {
        let highest = (0..LANES).rev().find(|it| self.is_ready(now, *it));
        match self.discipline {
            _ if highest == Some(usize::from(SWITCH_LANE)) => highest,
            Discipline::Priority => highest,
            Discipline::Wfq => (0..LANES)
                .filter(|it| self.is_ready(now, *it))
                .min_by_key(|it| self.finish(store, *it)),
            Discipline::Drr => highest.map(|_| self.next_in_round(now)),
            Discipline::FqCodel if self.pace.ready_at(0) <= now => self.next_flow(),
            Discipline::FqCodel => None,
        }
    }

    fn finish(&self, store: &PacketStore, index: usize) -> u64 {
        let lane = &self.lanes[index];
        let bytes = store.first(&lane.packets).map_or(0, |it| it.frame.len());
        lane.start + ((bytes as u64) << 8) / u64::from(self.shares[index].weight)
    }

    /// Some class must be ready.
    fn next_in_round(&mut self, now: Instant) -> usize {
        loop {
            if self.is_ready(now, self.cursor) {
                let deficit = &mut self.lanes[self.cursor].deficit;
                if *deficit > 0 {
                    return self.cursor;
                }
                *deficit += QUANTUM_BYTES * i64::from(self.shares[self.cursor].weight);
            }
            self.cursor = (self.cursor + 1) % LANES;
        }
    }

    fn next_flow(&mut self) -> Option<usize> {
        loop {
            let list = usize::from(self.turns[0].is_empty());
            let index = *self.turns[list].front()?;
            let lane = &mut self.lanes[index];
            if lane.deficit <= 0 {
                lane.deficit += FRAME_BYTES as i64;
            } else if lane.packets.count > 0 {
                return Some(index);
            } else {
                // A new flow becomes an old one first, or it could stay ahead for ever.
                lane.is_listed = list == 0;
            }
            self.turns[list].pop_front();
            if lane.is_listed {
                self.turns[1].push_back(index);
            }
        }
    }
}
