//! Prints the throughput between two TCP instances.

use super::simulation::{LinkConditions, Simulation};
use rayos_base::time::Duration;
use std::time::Instant as Clock;

/// Measures two instances that exchange 64 KiB segments directly through memory.
#[test]
fn measures_throughput() {
    let conditions = LinkConditions {
        delay: Duration::from_micros(50),
        is_coalesced: true,
        mtu: 1500,
        ..LinkConditions::default()
    };
    let mut sim = Simulation::new(1, conditions);
    sim.is_checked = false;
    let (client, server) = sim.open();
    let block = std::vec![1; 256 * 1024];
    let total = 64 << 20;
    let mut read = 0;
    let start = Clock::now();
    let deadline = sim.now + Duration::from_secs(1000);
    while read < total {
        while sim.sides[0].write(client, &block) > 0 {}
        assert!(sim.step(deadline));
        read += sim.sides[1].drain(server);
    }
    let rate = read as f64 / start.elapsed().as_secs_f64() / 1e9;
    let counters = sim.sides[0].view().counters;
    std::println!(
        "{rate:.2} GB/s here, {} departures, {} confirmations, {} simulated",
        counters.transmissions,
        sim.sides[1].view().counters.transmissions,
        sim.now,
    );
    assert_eq!(counters.segments_retransmitted, 0);
}
