//! Tests common to all twelve schedulers.

use super::*;
use crate::limits::IO_REQUESTS_MAX;
use crate::schedulers::IoPolicy;
use DiskOperation::{Discard, Read, Write, WriteZeroes};
use rayos_base::limits::TENANTS_MAX;
use std::collections::BTreeMap;

/// Random requests of all kinds, and a disk that completes them in random order.
struct Simulation {
    prng: Prng,
    now: Instant,
    waiting: BTreeMap<u16, WaitingIo>,
    in_flight: Vec<WaitingIo>,
    head: u64,
}

const DEPTH: usize = 8;

impl Simulation {
    fn new(seed: u64) -> Self {
        Self {
            prng: Prng::new(seed),
            now: Instant::ZERO,
            waiting: BTreeMap::new(),
            in_flight: Vec::new(),
            head: 0,
        }
    }

    fn request(&mut self, slot: u16) -> WaitingIo {
        let prng = &mut self.prng;
        let operations = [Read, Read, Write, Discard, WriteZeroes];
        let slack = Duration::from_millis(prng.below(1_000));
        // Some requests are beyond the end of the disk, as can happen after a disk shrinks.
        let sector = prng.below(DISK.sectors + 64);
        WaitingIo {
            slot: SlotIndex(slot),
            operation: operations[prng.below(operations.len() as u64) as usize],
            sector: if prng.one_in(4) { self.head } else { sector },
            sectors: 1 + prng.below(256),
            priority: IoPriority(prng.below(IoPriority::COUNT as u64) as u8),
            tenant: Tenant::new(prng.below(TENANTS_MAX as u64) as usize).expect("below"),
            arrived: self.now,
            deadline: prng.one_in(4).then(|| self.now + slack),
        }
    }

    fn disk(&self) -> DispatchState {
        let mut disk = DispatchState {
            head: self.head,
            depth: DEPTH,
            ..DISK
        };
        self.in_flight.iter().for_each(|it| sent(&mut disk, it));
        disk
    }

    fn add(&mut self, scheduler: &mut dyn IoScheduler) {
        let slot = self.prng.below(IO_REQUESTS_MAX as u64) as u16;
        let is_sent = self.in_flight.iter().any(|sent| sent.slot.0 == slot);
        if !is_sent && !self.waiting.contains_key(&slot) {
            let waiting = self.request(slot);
            self.waiting.insert(slot, waiting);
            scheduler.add(self.now, waiting);
        }
    }

    /// Asserts that the request was waiting, and removes it.
    fn remove(&mut self, left: WaitingIo) {
        let known = self.waiting.remove(&left.slot.0);
        assert_eq!(known, Some(left), "lost, doubled or changed");
    }

    fn pick(&mut self, scheduler: &mut dyn IoScheduler) {
        match scheduler.next(self.now, self.disk()) {
            Some(picked) => {
                self.remove(picked);
                self.head = picked.sector + picked.sectors;
                self.in_flight.push(picked);
            }
            None => {
                let deadline = scheduler.next_deadline();
                let is_later = deadline.is_none_or(|at| at > self.now);
                assert!(is_later, "it would be asked again at once");
                let can_progress = deadline.is_some() || !self.in_flight.is_empty();
                assert!(can_progress || self.waiting.is_empty(), "nothing goes on");
            }
        }
    }

    fn complete(&mut self, scheduler: &mut dyn IoScheduler) {
        if !self.in_flight.is_empty() {
            let index = self.prng.below(self.in_flight.len() as u64) as usize;
            let sent = self.in_flight.swap_remove(index);
            let served = Duration::from_micros(self.prng.below(20_000));
            let finished = FinishedIo {
                served,
                ..done(&sent)
            };
            scheduler.on_done(self.now, &finished);
        }
    }
}

#[test]
fn no_request_is_lost_or_doubled_whatever_happens() {
    for policy in IoPolicy::ALL {
        for seed in 0..20 {
            let mut simulation = Simulation::new(seed);
            let mut scheduler = policy.new_scheduler();
            for _ in 0..3_000 {
                simulation.now =
                    simulation.now + Duration::from_micros(simulation.prng.below(3_000));
                match simulation.prng.below(12) {
                    0..=4 => simulation.add(scheduler.as_mut()),
                    5..=7 if simulation.in_flight.len() < DEPTH => {
                        simulation.pick(scheduler.as_mut())
                    }
                    8..=9 => simulation.complete(scheduler.as_mut()),
                    10 => {
                        let slot = SlotIndex(simulation.prng.below(IO_REQUESTS_MAX as u64) as u16);
                        let taken = scheduler.take(simulation.now, slot);
                        assert_eq!(taken.is_some(), simulation.waiting.contains_key(&slot.0));
                        if let Some(taken) = taken {
                            simulation.remove(taken);
                            simulation.in_flight.push(taken);
                        }
                    }
                    11 if simulation.prng.one_in(50) => {
                        let other = IoPolicy::ALL[simulation.prng.below(12) as usize];
                        let mut fresh = other.new_scheduler();
                        while let Some(waiting) = scheduler.drain() {
                            fresh.add(simulation.now, waiting);
                        }
                        scheduler = fresh;
                    }
                    _ => {}
                }

                assert_eq!(
                    scheduler.len(),
                    simulation.waiting.len(),
                    "{}",
                    policy.name()
                );
            }
        }
    }
}

#[test]
fn requests_are_drained_in_arrival_order() {
    for policy in IoPolicy::ALL {
        let mut scheduler = policy.new_scheduler();
        let mut prng = Prng::new(8);
        let slots = [40, 3, 200, 7, 90, 1];
        for slot in slots {
            scheduler.add(at(0), read(slot, prng.below(DISK.sectors)));
        }
        let drained = core::iter::from_fn(|| Some(scheduler.drain()?.slot.0));
        assert_eq!(drained.collect::<Vec<_>>(), slots, "{}", policy.name());
    }
}

/// The disk serves one request per millisecond under constant load. Every wait must be far shorter than the run.
#[test]
fn only_sstf_can_starve_a_request() {
    for policy in IoPolicy::ALL {
        if policy == IoPolicy::Sstf {
            continue;
        }
        let mut simulation = Simulation::new(99);
        let mut scheduler = policy.new_scheduler();
        let mut longest = Duration::ZERO;
        for millis in 0..60_000 {
            simulation.now = at(millis);
            while simulation.waiting.len() < 100 {
                simulation.add(scheduler.as_mut());
            }
            if let Some(picked) = scheduler.next(simulation.now, simulation.disk()) {
                simulation.remove(picked);
                longest = longest.max(simulation.now.since(picked.arrived));
                simulation.head = picked.sector + picked.sectors;
                scheduler.on_done(simulation.now, &done(&picked));
            }
        }
        let waiting = simulation.waiting.values();
        let oldest = waiting.map(|it| simulation.now.since(it.arrived)).max();
        let longest = longest.max(oldest.unwrap_or_default());
        assert!(
            longest < Duration::from_secs(20),
            "{}: {longest}",
            policy.name()
        );
    }
}

#[test]
fn all_requests_are_served_once_arrivals_stop() {
    for policy in IoPolicy::ALL {
        let mut simulation = Simulation::new(5);
        let mut scheduler = policy.new_scheduler();
        for _ in 0..IO_REQUESTS_MAX {
            simulation.add(scheduler.as_mut());
        }
        for _ in 0..100_000 {
            if simulation.waiting.is_empty() {
                break;
            }
            while simulation.in_flight.len() < DEPTH && !simulation.waiting.is_empty() {
                let before = simulation.in_flight.len();
                simulation.pick(scheduler.as_mut());
                if simulation.in_flight.len() == before {
                    break;
                }
            }
            simulation.now = simulation.now + Duration::from_micros(100);
            simulation.complete(scheduler.as_mut());
        }
        assert_eq!(scheduler.len(), 0, "{}", policy.name());
    }
}

#[test]
fn each_has_a_name_of_its_own_and_is_found_by_it() {
    for policy in IoPolicy::ALL {
        assert_eq!(IoPolicy::parse(policy.name()), Some(policy));
        assert!(!policy.description().is_empty());
        assert_eq!(policy.new_scheduler().merges(), policy != IoPolicy::Fcfs);
    }
    assert_eq!(IoPolicy::parse("cfqq"), None);
    assert_eq!(IoPolicy::NAMES[3], "c-scan");
}
