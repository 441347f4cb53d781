//! Nodes whose pools differ in size.

use super::{read, sim_with_volume, write};
use crate::map::PlacementMap;

#[test]
fn replicas_follow_the_sizes_of_the_pools() {
    // The sizes of the pools, and the most that any placement of three replicas can store, in GiB.
    let cases: [(&[u64], u64); 5] = [
        (&[120, 500, 2000], 120),
        (&[250, 500, 500, 500], 583),
        (&[250, 250, 1000, 4000], 500),
        (&[120, 250, 500, 500, 1000], 685),
        (&[500, 500, 500, 500, 500], 833),
    ];
    for (pools, optimum) in cases {
        let (mut sim, id) = sim_with_volume(pools.len());
        write(&mut sim, 0, id, 7).unwrap();
        for (host, gibibytes) in pools.iter().enumerate() {
            let node = sim.node(host);
            let mut state = node.state();
            let disk = state.own.disk.as_mut().unwrap();
            disk.pool_bytes = gibibytes << 30;
            disk.free_bytes = gibibytes << 30;
        }
        sim.run_for(30_000);
        assert!(sim.node(0).map().is_balanced());
        assert_eq!(read(&mut sim, 1, id), Ok(7));
        let usable = sim.node(0).disk_usage().capacity >> 30;
        let expected = optimum * 85 / 100..=optimum;
        assert!(expected.contains(&usable), "{pools:?}: {usable}");
        sim.crash(0);
        sim.run_for(3000);
        assert_eq!(sim.node(1).disk_usage().capacity >> 30, usable);
    }
}

#[test]
fn moves_to_a_small_node_are_cancelled_when_the_large_one_returns() {
    let mut map = PlacementMap::new(1, 3, 1 << 20);
    for (node, pool_bytes) in [(1, 120), (2, 2000), (3, 2000), (4, 2000)] {
        map.nodes.entry(node).or_default().pool_bytes = pool_bytes;
    }
    map.plan_moves();
    for is_out in [true, false] {
        map.nodes.entry(4).or_default().is_out = is_out;
        map.plan_moves();
        assert_eq!(map.is_balanced(), !is_out);
    }
}
