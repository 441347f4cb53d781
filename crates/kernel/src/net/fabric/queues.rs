//! The queues of a port, and the schedulers that choose among them.

use super::classes::{BPDU_QUEUE, PORT_QUEUES, RateShaper};
use super::codel::Codel;
use super::packet::{FabricPacket, PacketList, PacketStore};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use serde::{Deserialize, Serialize};

/// The number of FQ-CoDel flow queues; they follow the class queues.
const FLOW_QUEUES: usize = 128;
const FRAME_BYTES: usize = 1514;
/// Bytes that a class of weight 1 may send per DRR round.
const QUANTUM_BYTES: i64 = 256;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    pub enum QueueDiscipline {
        #[default]
        Priority => "priority",
        /// Weighted fair queueing, self-clocked (Golestani 1994).
        Wfq => "wfq",
        /// Deficit round-robin (Shreedhar and Varghese 1995).
        Drr => "drr",
        /// RFC 8290; schedules flows and ignores classes.
        FqCodel => "fq-codel",
    }
}

/// The settings and counts of one class at one port.
#[derive(Clone, Copy, Default)]
pub struct ClassShare {
    pub weight: u8,
    pub shaper: RateShaper,
    pub waiting: usize,
    pub sent_bytes: u64,
    pub dropped: u64,
}

#[derive(Clone, Copy, Default)]
struct Queue {
    packets: PacketList,
    /// WFQ: the virtual time at which its first packet starts.
    start: u64,
    deficit: i64,
    is_listed: bool,
    codel: Codel,
}

pub enum Dequeued {
    Send(FabricPacket),
    Drop(FabricPacket),
    /// Nothing may be sent before this time.
    Wait(Instant),
}

#[derive(Default)]
pub struct PortQueues {
    /// May change only while the queues are empty.
    pub discipline: QueueDiscipline,
    pub shaper: RateShaper,
    pub shares: [ClassShare; PORT_QUEUES],
    pub count: usize,
    queues: Vec<Queue>,
    virtual_time: u64,
    cursor: usize,
    /// FQ-CoDel: the lists of new and old flows.
    flow_lists: [VecDeque<usize>; 2],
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
            .map(|it| &it.shaper)
            .chain([&self.shaper])
            .any(|it| it.bytes_per_s.is_some())
    }

    pub fn push(
        &mut self,
        store: &mut PacketStore,
        packet: FabricPacket,
    ) -> Result<(), FabricPacket> {
        let class = usize::from(packet.metadata.queue);
        let index =
            match self.discipline == QueueDiscipline::FqCodel && class != usize::from(BPDU_QUEUE) {
                true => PORT_QUEUES + packet.metadata.flow.hash as usize % FLOW_QUEUES,
                false => class,
            };
        if index >= self.queues.len() {
            self.queues.resize(
                if index < PORT_QUEUES {
                    PORT_QUEUES
                } else {
                    PORT_QUEUES + FLOW_QUEUES
                },
                Queue::default(),
            );
        }
        let queue = &mut self.queues[index];
        store.push(&mut queue.packets, packet)?;
        if queue.packets.count == 1 {
            queue.start = self.virtual_time;
        }
        if index >= PORT_QUEUES && !queue.is_listed {
            (queue.is_listed, queue.deficit) = (true, FRAME_BYTES as i64);
            self.flow_lists[0].push_back(index);
        }
        self.count += 1;
        self.shares[class].waiting += 1;
        Ok(())
    }

    /// The length and index of the longest queue whose first packet satisfies `is_wanted`.
    pub fn longest(
        &self,
        store: &PacketStore,
        is_wanted: impl Fn(&FabricPacket) -> bool,
    ) -> Option<(usize, usize)> {
        let queues = self
            .queues
            .iter()
            .enumerate()
            .filter(|(_, it)| it.packets.count > 0);
        let queues = queues.filter(|(_, it)| store.first(&it.packets).is_some_and(&is_wanted));
        queues.map(|(index, it)| (it.packets.count, index)).max()
    }

    /// Removes the oldest packet of a queue.
    #[inline]
    pub fn take(&mut self, store: &mut PacketStore, queue: usize) -> Option<FabricPacket> {
        let packet = store.pop(&mut self.queues[queue].packets)?;
        self.count -= 1;
        self.shares[usize::from(packet.metadata.queue)].waiting -= 1;
        Some(packet)
    }

    pub fn pop(&mut self, now: Instant, store: &mut PacketStore) -> Option<Dequeued> {
        if self.count == 0 {
            return None;
        }
        let Some(index) = self.choose(now, store) else {
            let at = (0..PORT_QUEUES).filter_map(|it| self.ready_at(it)).min();
            return Some(Dequeued::Wait(at.unwrap_or(self.shaper.ready_at(0))));
        };
        if self.discipline == QueueDiscipline::Wfq && index != usize::from(BPDU_QUEUE) {
            self.virtual_time = self.virtual_time.max(self.finish_time(store, index));
            self.queues[index].start = self.virtual_time;
        }
        let packet = self.take(store, index)?;
        let (queue, bytes) = (&mut self.queues[index], packet.frame.len());
        if index >= PORT_QUEUES
            && queue.codel.should_drop(
                now,
                now.since(packet.metadata.arrived_at),
                queue.packets.count == 0,
            )
        {
            return Some(Dequeued::Drop(packet));
        }
        if matches!(
            self.discipline,
            QueueDiscipline::Drr | QueueDiscipline::FqCodel
        ) {
            queue.deficit -= bytes as i64;
        }
        self.shaper.charge(now, bytes);
        if let Some(share) = self.shares.get_mut(index) {
            share.shaper.charge(now, bytes);
        }
        Some(Dequeued::Send(packet))
    }

    /// When the rate limits let a class send; `None` if its queue is empty.
    #[inline]
    fn ready_at(&self, index: usize) -> Option<Instant> {
        // A higher-priority class may overdraw the rate limiter further, so that it is not delayed by a lower-priority
        // frame that was just sent.
        let is_ranked =
            self.discipline == QueueDiscipline::Priority || index == usize::from(BPDU_QUEUE);
        let debt = if is_ranked {
            index * 2 * FRAME_BYTES
        } else {
            0
        };
        (self.queues[index].packets.count > 0).then(|| {
            self.shaper
                .ready_at(debt)
                .max(self.shares[index].shaper.ready_at(0))
        })
    }

    #[inline]
    fn is_ready(&self, now: Instant, index: usize) -> bool {
        self.ready_at(index).is_some_and(|at| at <= now)
    }

    fn choose(&mut self, now: Instant, store: &PacketStore) -> Option<usize> {
        let highest = (0..PORT_QUEUES).rev().find(|it| self.is_ready(now, *it));
        match self.discipline {
            _ if highest == Some(usize::from(BPDU_QUEUE)) => highest,
            QueueDiscipline::Priority => highest,
            QueueDiscipline::Wfq => (0..PORT_QUEUES)
                .filter(|it| self.is_ready(now, *it))
                .min_by_key(|it| self.finish_time(store, *it)),
            QueueDiscipline::Drr => highest.map(|_| self.next_in_round(now)),
            QueueDiscipline::FqCodel if self.shaper.ready_at(0) <= now => self.next_flow(),
            QueueDiscipline::FqCodel => None,
        }
    }

    fn finish_time(&self, store: &PacketStore, index: usize) -> u64 {
        let queue = &self.queues[index];
        let bytes = store.first(&queue.packets).map_or(0, |it| it.frame.len());
        queue.start + ((bytes as u64) << 8) / u64::from(self.shares[index].weight)
    }

    /// Some class must be ready.
    fn next_in_round(&mut self, now: Instant) -> usize {
        loop {
            if self.is_ready(now, self.cursor) {
                let deficit = &mut self.queues[self.cursor].deficit;
                if *deficit > 0 {
                    return self.cursor;
                }
                *deficit += QUANTUM_BYTES * i64::from(self.shares[self.cursor].weight);
            }
            self.cursor = (self.cursor + 1) % PORT_QUEUES;
        }
    }

    fn next_flow(&mut self) -> Option<usize> {
        loop {
            let list = usize::from(self.flow_lists[0].is_empty());
            let index = *self.flow_lists[list].front()?;
            let queue = &mut self.queues[index];
            if queue.deficit <= 0 {
                queue.deficit += FRAME_BYTES as i64;
            } else if queue.packets.count > 0 {
                return Some(index);
            } else {
                // Move a new flow to the old list before removing it, or it could keep its priority indefinitely.
                queue.is_listed = list == 0;
            }
            self.flow_lists[list].pop_front();
            if queue.is_listed {
                self.flow_lists[1].push_back(index);
            }
        }
    }
}
