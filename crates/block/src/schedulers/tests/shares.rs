//! Fairness tests of CFQ and BFQ.

use super::*;
use crate::schedulers::IoPolicy;

const SHARING: [IoPolicy; 2] = [IoPolicy::Bfq, IoPolicy::Cfq];

/// Runs a sequential flow in 4 KiB steps with the given think time. At the end it has nothing in flight, and another
/// flow waits at a distant sector.
fn after_a_run(
    policy: IoPolicy,
    step: WaitingIo,
    think_millis: u64,
) -> (Box<dyn IoScheduler>, u64) {
    let mut scheduler = policy.new_scheduler();
    let mut now = 0;
    for index in 0..12 {
        now += think_millis;
        let sector = index * 8;
        scheduler.add(at(now), WaitingIo { sector, ..step });
        let picked = scheduler.next(at(now), DISK).expect("it waits");
        scheduler.on_done(at(now), &done(&picked));
    }
    scheduler.add(at(now), read(9, 50_000));
    (scheduler, now)
}

#[test]
fn the_disk_idles_only_briefly_for_a_sequential_reader() {
    let step = reader(1, IoPriority::DEFAULT, 8);
    for policy in SHARING {
        let (mut scheduler, now) = after_a_run(policy, step, 1);
        assert_eq!(scheduler.next(at(now), DISK), None, "{}", policy.name());
        let until = scheduler.next_deadline().expect("it says how long");
        assert!(until > at(now) && until <= at(now + 8));
        let other = scheduler.next(until, DISK).map(|it| it.sector);
        assert_eq!((other, scheduler.next_deadline()), (Some(50_000), None));
    }
}

#[test]
fn the_disk_does_not_idle_for_a_writer_or_a_slow_reader() {
    let step = reader(1, IoPriority::DEFAULT, 8);
    let writer = WaitingIo {
        operation: DiskOperation::Write,
        ..step
    };
    for policy in SHARING {
        for (step, think_millis) in [(writer, 1), (step, 30)] {
            let (mut scheduler, now) = after_a_run(policy, step, think_millis);
            let other = scheduler.next(at(now), DISK).map(|it| it.sector);
            assert_eq!(other, Some(50_000), "{}", policy.name());
        }
    }
}

#[test]
fn starved_requests_get_one_pick_in_eight() {
    for policy in SHARING {
        let mut scheduler = policy.new_scheduler();
        for slot in 0..100 {
            let low = read_by(slot, 1, IoPriority::IDLE);
            scheduler.add(at(0), low);
            let high = read_by(100 + slot, 2, IoPriority::URGENT);
            scheduler.add(at(0), high);
        }
        let picks = (0..80).filter_map(|_| scheduler.next(at(3_000), DISK));
        let low = picks.filter(|it| it.priority == IoPriority::IDLE).count();
        assert_eq!(low, 10, "{}", policy.name());
    }
}

/// The longest run of consecutive requests served for each flow.
fn longest_runs(policy: IoPolicy, readers: &[WaitingIo], takes: Duration, stride: u64) -> Vec<u64> {
    let mut scheduler = policy.new_scheduler();
    let mut now = Instant::ZERO;
    let mut longest = vec![0; readers.len()];
    let mut next = vec![0; readers.len()];
    let mut run = 0;
    let mut before = usize::MAX;

    let mut add = |scheduler: &mut dyn IoScheduler, slot: u16, now: Instant| {
        let flow = usize::from(slot) / 16;
        next[flow] += 1;
        let again = WaitingIo {
            slot: SlotIndex(slot),
            sector: flow as u64 * 100_000 + next[flow] * stride % 90_000,
            arrived: now,
            ..readers[flow]
        };
        scheduler.add(now, again);
    };
    for slot in 0..readers.len() as u16 * 16 {
        add(scheduler.as_mut(), slot, now);
    }

    for _ in 0..20_000 {
        let picked = scheduler.next(now, DISK).expect("all of them wait");
        let flow = usize::from(picked.slot.0) / 16;
        run = if flow == before { run + 1 } else { 1 };
        before = flow;
        longest[flow] = longest[flow].max(run);

        now = now + takes;
        scheduler.on_done(now, &done(&picked));
        add(scheduler.as_mut(), picked.slot.0, now);
    }
    longest
}

#[test]
fn bfq_keeps_a_heavy_flow_within_its_share() {
    let mut readers = vec![reader(1, IoPriority::best_effort(0), 8)];
    readers.extend((2..6).map(|tenant| reader(tenant, IoPriority::best_effort(7), 8)));
    let takes = Duration::from_micros(200);
    // A budget is 64 requests. The flow of weight 8 gets at most two turns for each turn taken by any of the four flows
    // of weight 1.
    let longest = longest_runs(IoPolicy::Bfq, &readers, takes, 7_919);
    assert!(longest[0] <= 3 * 64, "{longest:?}");
}

#[test]
fn bfq_gives_sequential_flows_longer_turns() {
    let readers = [1, 2].map(|tenant| reader(tenant, IoPriority::DEFAULT, 8));
    let takes = Duration::from_micros(50);
    let random = longest_runs(IoPolicy::Bfq, &readers, takes, 7_919);
    let sequential = longest_runs(IoPolicy::Bfq, &readers, takes, 8);
    assert!(random[1] <= 2 * 64, "{random:?}");
    assert!(sequential[1] >= 4 * 64, "{sequential:?}");
}

#[test]
fn bfq_ends_the_turn_of_a_slow_flow() {
    let readers = [1, 2].map(|tenant| reader(tenant, IoPriority::DEFAULT, 8));
    let takes = Duration::from_millis(10);
    let longest = longest_runs(IoPolicy::Bfq, &readers, takes, 7_919);
    // The turn ends after 125 ms, although the budget is 64 requests.
    assert!(longest.iter().all(|run| *run <= 26), "{longest:?}");
}

#[test]
fn cfq_takes_from_the_next_slice_what_the_last_one_overran() {
    let mut cfq = IoPolicy::Cfq.new_scheduler();
    for slot in 0..40 {
        let one = read_by(slot, 1 + slot % 2, IoPriority::DEFAULT);
        cfq.add(at(0), one);
    }
    // The first flow overruns its 100 ms slice by 60 ms. The second flow does not overrun.
    let mut dispatched = Vec::new();
    let mut millis = 0;
    while millis < 400 {
        let picked = cfq.next(at(millis), DISK).expect("all of them wait");
        let tenant = picked.tenant.index();
        millis += if dispatched.is_empty() { 160 } else { 10 };
        cfq.on_done(at(millis), &done(&picked));
        dispatched.push(tenant);
    }
    let first = dispatched
        .iter()
        .skip(1)
        .filter(|tenant| **tenant == 1)
        .count();
    assert_eq!(
        first, 4,
        "40 ms are left of its second slice: {dispatched:?}"
    );
}

#[test]
fn a_flow_completes_its_sweep_before_starting_again() {
    for policy in SHARING {
        let mut scheduler = policy.new_scheduler();
        for (slot, sector) in [(0, 100), (1, 500), (2, 900)] {
            scheduler.add(at(0), read(slot, sector));
        }
        let mut picks = Vec::new();
        for slot in 10..14 {
            let picked = scheduler.next(at(1), DISK).expect("some wait");
            picks.push(picked.sector);
            scheduler.add(at(1), read(slot, 50));
        }
        assert_eq!(picks, [100, 500, 900, 50], "{}", policy.name());
    }
}
