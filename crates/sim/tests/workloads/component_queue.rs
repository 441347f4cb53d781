//! Tests of load shedding and queue order in a component's HTTP server.
//!
//! Wasmtime runs only on bare metal, so a list stands in for the instances.

use super::wasi::wasi_context;
use rayos_base::time::{Duration, Instant};

const INSTANCES: usize = 2;
const STEP_MS: u64 = 10;

struct Request {
    slot: usize,
    arrived: Instant,
}

struct Outcome {
    /// When the last client got an instance.
    served_ms: Option<u64>,
    dropped: usize,
}

/// Runs for 5 s, while one client arrives in each of the first steps. None reads its response.
fn serve(clients: u64) -> Outcome {
    let mut wasi = wasi_context(Vec::new(), Vec::new(), 1, 1 << 16);
    let connections = &mut wasi.connections;
    let mut queue = Vec::new();
    let mut running = Vec::new();
    let mut last_slot = None;
    let mut outcome = Outcome {
        served_ms: None,
        dropped: 0,
    };

    for step in 0..5000 / STEP_MS {
        let now = Instant::ZERO + Duration::from_millis(step * STEP_MS);
        if step < clients {
            let slot = connections.open_incoming(0).unwrap();
            queue.push(Request { slot, arrived: now });
            last_slot = Some(slot);
        }

        let order = connections.make_way(now, !queue.is_empty());
        let broken = running.extract_if(.., |slot| connections.get(*slot).unwrap().is_broken);
        outcome.dropped += broken.count();

        let is_next =
            |request: &Request| order.is_next(request.arrived, queue.iter().map(|it| it.arrived));
        if running.len() < INSTANCES
            && let Some(index) = queue.iter().position(is_next)
        {
            let slot = queue.remove(index).slot;
            connections.get(slot).unwrap().stalled_since = Some(now);
            running.push(slot);
            if step + 1 >= clients && Some(slot) == last_slot {
                outcome.served_ms = Some(step * STEP_MS);
            }
        }
    }

    outcome
}

#[test]
fn a_new_client_does_not_wait_behind_all_that_never_read() {
    assert_eq!(serve(30).served_ms, Some(1000));
}

#[test]
fn clients_that_never_read_are_dropped_only_while_others_wait() {
    assert_eq!(serve(2).dropped, 0);
    assert_eq!(serve(3).dropped, 1);
}
