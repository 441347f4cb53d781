//! Shared helpers for the scheduler tests.

mod all;
mod shares;

use super::{DispatchState, FinishedIo, IoKind, IoScheduler, SlotIndex, WaitingIo};
use crate::IoPriority;
use rayos_base::disk::DiskOperation;
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

/// An idle disk of 512 MiB.
pub(crate) const DISK: DispatchState = DispatchState {
    head: 0,
    sectors: 1 << 20,
    in_flight: 0,
    depth: 1,
    in_flight_by_kind: [0; 3],
};

pub(crate) fn at(millis: u64) -> Instant {
    Instant::ZERO + Duration::from_millis(millis)
}

pub(crate) fn read(slot: u16, sector: u64) -> WaitingIo {
    WaitingIo {
        slot: SlotIndex(slot),
        operation: DiskOperation::Read,
        sector,
        sectors: 8,
        priority: IoPriority::DEFAULT,
        tenant: Tenant::KERNEL,
        arrived: Instant::ZERO,
        deadline: None,
    }
}

pub(crate) fn write(slot: u16, sector: u64) -> WaitingIo {
    WaitingIo {
        operation: DiskOperation::Write,
        ..read(slot, sector)
    }
}

/// Returns a read request that serves as the template for a tenant's reads.
pub(crate) fn reader(tenant: u16, priority: IoPriority, sectors: u64) -> WaitingIo {
    let tenant = Tenant::new(usize::from(tenant)).expect("there is such a tenant");
    WaitingIo {
        tenant,
        priority,
        sectors,
        ..read(0, 0)
    }
}

pub(crate) fn read_by(slot: u16, tenant: u16, priority: IoPriority) -> WaitingIo {
    WaitingIo {
        slot: SlotIndex(slot),
        ..reader(tenant, priority, 8)
    }
}

pub(crate) fn done(of: &WaitingIo) -> FinishedIo {
    FinishedIo {
        operation: of.operation,
        priority: of.priority,
        tenant: of.tenant,
        waited: Duration::ZERO,
        served: Duration::ZERO,
    }
}

/// Counts a request as in flight.
pub(crate) fn sent(disk: &mut DispatchState, picked: &WaitingIo) {
    disk.in_flight += 1;
    disk.in_flight_by_kind[IoKind::of(picked.operation) as usize] += 1;
}

/// The sectors of all waiting requests, in dispatch order.
pub(crate) fn order(scheduler: &mut dyn IoScheduler, disk: DispatchState) -> Vec<u64> {
    core::iter::from_fn(|| Some(scheduler.next(at(20), disk)?.sector)).collect()
}

/// Runs flows that each keep 16 random requests queued; returns the sectors and the disk time that each received.
pub(crate) fn served(
    scheduler: &mut dyn IoScheduler,
    readers: &[WaitingIo],
    takes: impl Fn(usize) -> Duration,
    requests: usize,
) -> (Vec<u64>, Vec<Duration>) {
    let mut prng = Prng::new(21);
    let mut now = Instant::ZERO;
    let mut sectors = vec![0; readers.len()];
    let mut times = vec![Duration::ZERO; readers.len()];
    for slot in 0..readers.len() * 16 {
        let waiting = again(&readers[slot / 16], slot as u16, now, &mut prng);
        scheduler.add(now, waiting);
    }
    for _ in 0..requests {
        let picked = scheduler.next(now, DISK).expect("all of them wait");
        let flow = usize::from(picked.slot.0) / 16;
        let took = takes(flow);
        now = now + took;
        sectors[flow] += picked.sectors;
        times[flow] = Duration::from_nanos(times[flow].as_nanos() + took.as_nanos());
        scheduler.on_done(now, &done(&picked));
        let waiting = again(&readers[flow], picked.slot.0, now, &mut prng);
        scheduler.add(now, waiting);
    }
    (sectors, times)
}

fn again(reader: &WaitingIo, slot: u16, arrived: Instant, prng: &mut Prng) -> WaitingIo {
    WaitingIo {
        slot: SlotIndex(slot),
        sector: prng.below(DISK.sectors),
        arrived,
        ..*reader
    }
}
