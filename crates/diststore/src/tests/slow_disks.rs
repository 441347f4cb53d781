//! A volume goes on without a disk that stays slow, but only while it can.

use super::runs::compare_replicas;
use super::simulation::Simulation;
use super::volumes::fill;
use super::{read, sim_with_volume};
use crate::chunk::BLOCK_BYTES;
use crate::error::ObjectStoreResult;
use rayos_base::time::Duration;

const SLOW: Duration = Duration::from_secs(2);
/// Longer than the time between two probes.
const PROBE_MILLIS: u64 = 310_000;
/// A block that is written only before a disk becomes slow, and its contents.
const OLD_BLOCK: u64 = 20;
const OLD_BYTE: u8 = 5;

/// Writes and flushes on node 0, one block after the other, as a database does. Returns the number of commits.
fn run_database(sim: &mut Simulation, id: u64, seconds: u64) -> u64 {
    let end = sim.now + Duration::from_secs(seconds);
    let mut count = 0;
    while sim.now < end {
        fill(sim, id, count % 8..count % 8 + 1, 7).unwrap();
        sim.run_for(40);
        count += 1;
    }
    count
}

fn in_sync(sim: &Simulation) -> Vec<u8> {
    sim.volume_records()[0].in_sync_nodes()
}

fn slow_nodes(sim: &Simulation) -> Vec<u8> {
    sim.node(1).volumes().slow_nodes().keys().copied().collect()
}

/// The disk of node 2 is slow, and its replica has been left out.
fn sim_without_slow_replica(hosts: usize) -> (Simulation, u64) {
    let (mut sim, id) = sim_with_volume(hosts);
    if hosts > 3 {
        set_drained(&mut sim, 3, true);
        assert!(sim.run_until(60, |it| it.is_healthy() && in_sync(it) == [0, 1, 2]));
    }
    fill(&mut sim, id, OLD_BLOCK..OLD_BLOCK + 1, OLD_BYTE).unwrap();
    run_database(&mut sim, id, 7);
    sim.hosts[2].write_delay = SLOW;
    run_database(&mut sim, id, 45);
    assert_eq!(in_sync(&sim), [0, 1]);
    (sim, id)
}

fn set_drained(sim: &mut Simulation, node: u8, is_drained: bool) {
    sim.run_on(0, async move |it| {
        it.planner().set_drained(node, is_drained).await
    })
    .unwrap();
}

#[test]
fn a_database_regains_its_rate_within_a_minute_and_keeps_it_beside_a_slow_disk() {
    for slow in [0, 2] {
        let (mut sim, id) = sim_with_volume(3);
        let usual = run_database(&mut sim, id, 10);
        sim.hosts[usize::from(slow)].write_delay = SLOW;
        run_database(&mut sim, id, 50);

        // This covers two probes.
        for _ in 0..65 {
            let count = run_database(&mut sim, id, 10);
            assert!(10 * count >= 9 * usual, "{count} of {usual} at {}", sim.now);
            assert_eq!(slow_nodes(&sim), [slow]);
        }
        assert_eq!(read(&mut sim, 0, id), Ok(7));
    }
}

#[test]
fn a_slow_disk_whose_commits_time_out_is_left_out_too() {
    let (mut sim, id) = sim_with_volume(3);
    let usual = run_database(&mut sim, id, 10);
    sim.hosts[2].write_delay = SLOW;
    sim.hosts[2].commit_delay = Duration::from_secs(4);
    run_database(&mut sim, id, 50);
    for _ in 0..6 {
        let count = run_database(&mut sim, id, 10);
        assert!(10 * count >= 9 * usual, "{count} of {usual} at {}", sim.now);
    }
    assert_eq!(slow_nodes(&sim), [2]);
}

#[test]
fn a_slow_disk_that_recovers_is_taken_back_at_the_next_probe() {
    let (mut sim, _) = sim_without_slow_replica(3);
    sim.hosts[2].write_delay = Duration::ZERO;
    sim.run_for(PROBE_MILLIS);
    assert!(sim.is_healthy());
    assert!(slow_nodes(&sim).is_empty());
    assert!(sim.hosts.iter().all(|it| it.pool.images.len() == 1));
    compare_replicas(&mut sim).unwrap();
}

#[test]
fn a_slow_disk_that_passes_its_probes_is_tried_less_and_less_often() {
    let (mut sim, id) = sim_without_slow_replica(3);
    sim.hosts[2].write_delay = Duration::ZERO;
    sim.run_for(PROBE_MILLIS);
    sim.hosts[2].write_delay = SLOW;
    run_database(&mut sim, id, 15);
    sim.hosts[2].write_delay = Duration::ZERO;
    sim.run_for(PROBE_MILLIS);
    assert_eq!(in_sync(&sim), [0, 1]);
    sim.run_for(PROBE_MILLIS);
    assert!(sim.is_healthy());
}

#[test]
fn a_slow_disk_stays_out_when_the_volume_gets_another_writer() {
    let (mut sim, id) = sim_without_slow_replica(3);
    sim.run_on(1, async |it| it.volumes().attach("disk".into()).await)
        .unwrap();
    assert_eq!(read(&mut sim, 1, id), Ok(7));
    assert!(!sim.run_until(30, |it| in_sync(it) != [0, 1]));
}

#[test]
fn a_slow_disk_is_taken_back_at_once_while_another_node_is_down() {
    let (mut sim, id) = sim_without_slow_replica(3);
    sim.crash(1);
    fill(&mut sim, id, 0..1, 9).unwrap();
    run_database(&mut sim, id, 40);
    assert_eq!(in_sync(&sim), [0, 2]);

    sim.boot(1);
    run_database(&mut sim, id, 50);
    assert_eq!(in_sync(&sim), [0, 1]);
}

#[test]
fn a_volume_stops_waiting_for_a_slow_disk_when_a_replica_in_sync_returns() {
    let (mut sim, id) = sim_without_slow_replica(3);
    // The slow disk needs minutes for these blocks.
    fill(&mut sim, id, 0..500, 8).unwrap();
    sim.crash(1);
    let write = sim
        .node(0)
        .spawn(async move |it| it.volumes().write(id, 0..1, &[9; BLOCK_BYTES]).await);
    sim.run_for(15_000);
    assert!(!write.is_ready());

    sim.boot(1);
    assert!(sim.run_until(8, |_| write.is_ready()));
    assert_eq!(read(&mut sim, 0, id), Ok(9));
    assert_eq!(in_sync(&sim), [0, 1]);
}

/// Leaves the slow disk with the only intact copy of the old block.
fn damage_old_block(sim: &mut Simulation, id: u64) {
    for host in &mut sim.hosts[..2] {
        let head = host.pool.images.get_mut(&id).unwrap();
        head.get_mut(&OLD_BLOCK).unwrap().is_damaged = true;
        host.pool.commit();
    }
    sim.copies.wanted = [u64::from_le_bytes([OLD_BYTE; 8])].into();
    sim.accept_copies();
}

fn read_old_block(sim: &mut Simulation, id: u64) -> ObjectStoreResult<u8> {
    sim.run_on(0, async move |node| {
        Ok(node.volumes().read(id, OLD_BLOCK..OLD_BLOCK + 1).await?[0])
    })
}

#[test]
fn a_slow_disk_repairs_a_block_that_the_others_have_lost() {
    let (mut sim, id) = sim_without_slow_replica(3);
    damage_old_block(&mut sim, id);
    assert!(read_old_block(&mut sim, id).is_err());
    assert!(sim.run_until(60, Simulation::is_healthy));
    assert_eq!(read_old_block(&mut sim, id), Ok(OLD_BYTE));
    assert_eq!(sim.copies.violation, None);
}

#[test]
fn a_slow_disk_that_is_drained_first_hands_over_the_last_copy_of_a_block() {
    let (mut sim, id) = sim_without_slow_replica(4);
    damage_old_block(&mut sim, id);
    set_drained(&mut sim, 3, false);
    set_drained(&mut sim, 2, true);
    assert!(sim.run_until(240, |it| !it.volume_records()[0].has_replica_on(2)));
    assert_eq!(read_old_block(&mut sim, id), Ok(OLD_BYTE));
    assert_eq!(sim.copies.violation, None);
}

#[test]
fn a_slow_disk_holds_up_no_drain() {
    for (drained, remaining) in [(1, [0, 2, 3]), (2, [0, 1, 3])] {
        let (mut sim, _) = sim_without_slow_replica(4);
        set_drained(&mut sim, 3, false);
        set_drained(&mut sim, drained, true);
        let is_drained = |sim: &Simulation| !sim.volume_records()[0].has_replica_on(drained);
        assert!(sim.run_until(120, is_drained));
        assert_eq!(in_sync(&sim), remaining);
    }
}

#[test]
fn equally_slow_disks_and_a_hard_disk_among_ssds_are_not_left_out() {
    for millis in [[700, 2000, 1000], [0, 2000, 2000], [0, 0, 100]] {
        let (mut sim, id) = sim_with_volume(3);
        fill(&mut sim, id, 0..1, 1).unwrap();
        for (host, millis) in sim.hosts.iter_mut().zip(millis) {
            host.write_delay = Duration::from_millis(millis);
        }
        run_database(&mut sim, id, 120);
        assert_eq!(in_sync(&sim), [0, 1, 2]);
    }
}

#[test]
fn a_disk_that_is_slow_during_bursts_of_load_is_not_left_out() {
    let (mut sim, id) = sim_with_volume(3);
    for _ in 0..4 {
        run_database(&mut sim, id, 20);
        sim.hosts[2].write_delay = SLOW;
        // Requests that wait at the same time count once.
        let end = sim.now + Duration::from_secs(20);
        while sim.now < end {
            fill(&mut sim, id, 0..64, 7).unwrap();
        }
        sim.hosts[2].write_delay = Duration::ZERO;
        assert_eq!(in_sync(&sim), [0, 1, 2]);
    }
}
