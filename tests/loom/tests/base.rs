//! The rings and the vCPU doorbell of `rayos_base`.

use loom::thread::spawn;
use rayos_loom::model;
use rayos_loom::profiler::SampleRing;
use rayos_loom::sync::atomic::{AtomicBool, Ordering::Relaxed};
use rayos_loom::time::Instant;
use rayos_loom::trace::{TraceEventKind, TraceRing};
use rayos_loom::virtual_processor::Doorbell;
use std::sync::Arc;

#[test]
fn a_trace_event_is_read_whole_or_not_at_all() {
    static RING: TraceRing = TraceRing::new();
    model(|| {
        spawn(|| {
            for event in RING.tail(2) {
                assert_eq!([event.at.as_nanos(), event.second], [event.number + 1; 2]);
            }
        });
        // The third event overwrites the first.
        for value in 1..=3 {
            RING.push(
                Instant::from_nanos(value),
                0,
                TraceEventKind::Wake,
                0,
                value,
            );
        }
    });
}

#[test]
fn a_sample_arrives_whole_or_is_counted_as_lost() {
    model(|| {
        let ring = Arc::new(SampleRing::default());
        let pop = |ring: &SampleRing| {
            let mut frames = [0];
            ring.pop(&mut frames).map(|count| (count, frames[0]))
        };
        let shared = ring.clone();
        let reader = spawn(move || pop(&shared));
        ring.push(&[7]);
        ring.push(&[8]);
        let samples: Vec<_> = reader
            .join()
            .unwrap()
            .into_iter()
            .chain(pop(&ring))
            .collect();
        assert_eq!(samples, [(1, 7), (1, 8)][..2 - ring.lost_count() as usize]);
    });
}

static DOORBELL: Doorbell = Doorbell::new(|_| {});

#[test]
fn a_vcpu_is_either_interrupted_or_stays_out_of_its_guest() {
    static WAS_OUTSIDE: AtomicBool = AtomicBool::new(false);
    model(|| {
        spawn(|| DOORBELL.try_enter_guest(0, |_| assert!(!WAS_OUTSIDE.load(Relaxed))));
        WAS_OUTSIDE.store(!DOORBELL.ring(), Relaxed);
    });
}

#[test]
fn a_guest_cannot_reach_a_page_after_the_flush() {
    static IS_MAPPED: AtomicBool = AtomicBool::new(true);
    static IS_FREED: AtomicBool = AtomicBool::new(false);
    model(|| {
        spawn(|| {
            DOORBELL.try_enter_guest(0, |is_flushed| {
                let is_reachable = !is_flushed || IS_MAPPED.load(Relaxed);
                assert!(!(is_reachable && IS_FREED.load(Relaxed)));
            })
        });
        IS_MAPPED.store(false, Relaxed);
        DOORBELL.flush_tlb();
        IS_FREED.store(true, Relaxed);
    });
}
