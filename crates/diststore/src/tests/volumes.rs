//! What volumes promise about their cost, their caches and their snapshots.

use super::runs::compare_replicas;
use super::simulation::Simulation;
use super::{create, read, sim_with_volume, write};
use crate::chunk::BLOCK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::Consistency;
use crate::peer::ChunkOperation;
use std::ops::Range;

/// Long enough for a checkpoint, and for the collection of images.
const SETTLE_MILLIS: u64 = 7000;

pub(super) fn fill(
    sim: &mut Simulation,
    id: u64,
    blocks: Range<u64>,
    byte: u8,
) -> ObjectStoreResult<()> {
    let data = vec![byte; blocks.clone().count() * BLOCK_BYTES];
    sim.run_on(0, async move |node| {
        node.volumes().write(id, blocks, &data).await?;
        node.volumes().flush(id).await
    })
}

pub(super) fn discard(sim: &mut Simulation, id: u64, blocks: Range<u64>) {
    sim.run_on(0, async move |it| it.volumes().discard(id, blocks).await)
        .unwrap();
}

pub(super) fn snapshot(sim: &mut Simulation, name: &'static str) {
    sim.run_on(1, async move |it| {
        it.volumes()
            .snapshot(vec!["disk".into()], name.into(), false)
            .await
    })
    .unwrap();
}

fn reboot(sim: &mut Simulation, hosts: Range<usize>) {
    hosts.clone().for_each(|it| sim.crash(it));
    for host in hosts {
        sim.boot(host);
        sim.catch_up(host, sim.log.len());
    }
}

fn settle(sim: &mut Simulation) {
    sim.run_for(SETTLE_MILLIS);
    assert!(sim.run_until(60, Simulation::is_healthy));
    compare_replicas(sim).unwrap();
}

fn used_blocks(sim: &Simulation) -> Vec<usize> {
    sim.hosts.iter().map(|it| it.pool.used_blocks()).collect()
}

#[test]
fn a_write_costs_only_its_block_and_a_read_stays_on_the_node() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..16, 1).unwrap();
    let flushes = sim.hosts[1].pool.flush_count;
    (0..31).for_each(|it| write(&mut sim, 0, id, it).unwrap());
    fill(&mut sim, id, 0..1, 7).unwrap();
    assert_eq!(read(&mut sim, 0, id), Ok(7));
    for (host, reads) in sim.hosts.iter().zip([1, 0, 0]) {
        let pool = &host.pool;
        assert_eq!(
            (pool.written_blocks, pool.read_blocks, pool.flush_count),
            (16 + 32, reads, flushes + 1)
        );
    }
}

#[test]
fn an_idle_volume_causes_no_requests_and_no_commits() {
    let (mut sim, id) = sim_with_volume(3);
    write(&mut sim, 0, id, 7).unwrap();
    sim.run_for(3 * SETTLE_MILLIS);
    let before = (sim.swaps, sim.disk_operations);
    sim.run_for(10 * SETTLE_MILLIS);
    assert_eq!((sim.swaps, sim.disk_operations), before);
}

#[test]
fn a_write_outlives_the_caches_of_all_replicas_if_its_writer_lives() {
    let (mut sim, id) = sim_with_volume(4);
    sim.run_on(0, async |it| it.planner().set_drained(0, true).await)
        .unwrap();
    settle(&mut sim);
    write(&mut sim, 0, id, 7).unwrap();
    reboot(&mut sim, 1..4);
    assert_eq!(used_blocks(&sim), [0; 4]);
    sim.run_on(0, async move |it| it.volumes().flush(id).await)
        .unwrap();
    reboot(&mut sim, 0..4);
    assert_eq!(read(&mut sim, 0, id), Ok(7));
}

/// Node 3 leaves the map because its disk fails, then attaches the volume and writes 7.
fn sim_with_primary_outside_the_map() -> (Simulation, u64) {
    let (mut sim, id) = sim_with_volume(4);
    sim.node(3).state().own.disk.as_mut().unwrap().is_writable = false;
    assert!(sim.run_until(120, |it| !it.node(3).map().nodes.contains_key(&3)));
    sim.run_on(3, async |it| it.volumes().attach("disk".into()).await)
        .unwrap();
    write(&mut sim, 3, id, 7).unwrap();
    sim.run_for(SETTLE_MILLIS);
    (sim, id)
}

#[test]
fn a_node_that_has_left_the_map_with_a_failed_disk_can_attach_and_write() {
    let (mut sim, id) = sim_with_primary_outside_the_map();
    assert_eq!(read(&mut sim, 3, id), Ok(7));
    assert_eq!(read(&mut sim, 0, id), Ok(7));
    assert_eq!(sim.node(0).participants(), [0, 1, 2, 3]);
}

#[test]
fn a_primary_outside_the_map_scrubs_its_volume_and_finishes() {
    let (mut sim, id) = sim_with_primary_outside_the_map();
    damage(&mut sim, 1, id, 0);
    sim.run_on(0, async |node| {
        for number in node.participants() {
            assert!(node.send_operation(number, ChunkOperation::Scrub).await);
        }
    });
    assert!(sim.run_until(60, |it| !it.node(3).is_scrubbing()));
    assert!(!sim.hosts[1].pool.images[&id][&0].is_damaged);
}

#[test]
fn a_commit_leaves_the_report_of_a_lost_write_for_the_writer() {
    let (mut sim, id) = sim_with_volume(3);
    sim.run_on(0, async |it| {
        it.volumes()
            .set_consistency("disk".into(), Consistency::Eventual)
            .await
    })
    .unwrap();
    sim.hosts[1].is_full = true;
    sim.hosts[2].is_full = true;
    write(&mut sim, 0, id, 7).unwrap();

    let results = sim.run_on(0, async move |it| {
        let volumes = it.volumes();
        [
            volumes.commit(id).await,
            volumes.flush(id).await,
            volumes.commit(id).await,
        ]
    });
    let lost = Err(ObjectStoreError::Lost);
    assert_eq!(results, [lost, lost, Ok(())]);
}

#[test]
fn a_write_outlives_a_remount_of_all_pools() {
    let (mut sim, id) = sim_with_volume(3);
    write(&mut sim, 0, id, 2).unwrap();
    for host in 0..3 {
        sim.hosts[host].pool.lose_power();
        sim.node(host).volumes().on_unflushed_writes_lost();
    }
    sim.run_on(0, async move |it| it.volumes().flush(id).await)
        .unwrap();
    assert_eq!(read(&mut sim, 0, id), Ok(2));
}

#[test]
fn a_write_outlives_the_engine_of_its_writer() {
    let (mut sim, id) = sim_with_volume(3);
    write(&mut sim, 0, id, 7).unwrap();
    let suspended = sim.node(0).volumes().suspend();
    reboot(&mut sim, 0..3);
    sim.node(0).volumes().resume(suspended);
    assert_eq!(read(&mut sim, 0, id), Ok(7));
}

#[test]
fn a_missing_snapshot_is_copied_again_and_condemns_no_other_image() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..50, 1).unwrap();
    snapshot(&mut sim, "monday");
    snapshot(&mut sim, "tuesday");
    settle(&mut sim);
    let [monday, tuesday] = [id + 1, id + 2];
    sim.hosts[0].pool.images.remove(&monday);
    let before = sim.swaps;
    sim.run_on(0, async move |it| {
        it.volumes().changes(id, tuesday, Some(monday), 0..50).await
    })
    .unwrap();
    sim.run_for(1000);
    assert_eq!(sim.swaps, before);
    sim.node(0).start_scrub();
    settle(&mut sim);
    assert_eq!(sim.hosts[0].pool.written_blocks, 50);
}

#[test]
fn a_rollback_is_refused_unless_a_majority_has_the_snapshot() {
    let (mut sim, id) = sim_with_volume(3);
    sim.crash(2);
    snapshot(&mut sim, "monday");
    fill(&mut sim, id, 0..1, 7).unwrap();
    sim.crash(1);
    sim.run_for(2000);
    let rolled_back = sim.run_on(0, async |it| {
        it.volumes()
            .rollback(vec!["disk".into()], "monday".into())
            .await
    });
    assert_eq!(rolled_back, Err(ObjectStoreError::NoQuorum));
    sim.boot(2);
    assert_eq!(read(&mut sim, 0, id), Ok(7));
}

#[test]
fn a_rollback_is_not_acknowledged_until_the_replicas_are_fenced() {
    let (mut sim, id) = sim_with_volume(3);
    snapshot(&mut sim, "empty");
    fill(&mut sim, id, 0..1, 7).unwrap();
    settle(&mut sim);
    // A replica accepts a new token only after it has read the catalog.
    for (is_cut, expected) in [(true, Err(ObjectStoreError::NoQuorum)), (false, Ok(()))] {
        sim.hosts[1].is_cut_from_store = is_cut;
        sim.hosts[2].is_cut_from_store = is_cut;
        let rolled_back = sim.run_on(0, async |it| {
            it.volumes()
                .rollback(vec!["disk".into()], "empty".into())
                .await
        });
        assert_eq!(rolled_back, expected);
    }
    assert_eq!(read(&mut sim, 0, id), Ok(0));
}

#[test]
fn what_is_read_after_a_power_cut_stays() {
    for (lucky, found) in [(0, 1), (1, 2), (2, 1)] {
        let (mut sim, id) = sim_with_volume(3);
        fill(&mut sim, id, 0..1, 1).unwrap();
        write(&mut sim, 0, id, 2).unwrap();
        sim.hosts[lucky].pool.commit();
        sim.crash(0);
        reboot(&mut sim, 1..3);
        assert_eq!(read(&mut sim, 1, id), Ok(found));
        sim.crash(1);
        reboot(&mut sim, 2..3);
        reboot(&mut sim, 0..1);
        assert_eq!(read(&mut sim, 0, id), Ok(found));
    }
}

#[test]
fn a_former_primary_does_not_read_its_stale_replica() {
    let (mut sim, id) = sim_with_volume(3);
    sim.run_for(1000);
    sim.cuts.insert((0, 1));
    sim.run_for(2000);
    // This renews the lease of host 0, which host 1 can no longer reach.
    write(&mut sim, 0, id, 1).unwrap();
    sim.hosts[0].is_cut_from_store = true;
    sim.run_on(1, async |it| it.volumes().attach("disk".into()).await)
        .unwrap();
    write(&mut sim, 1, id, 2).unwrap();
    assert_eq!(read(&mut sim, 0, id), Err(ObjectStoreError::NoQuorum));
}

#[test]
fn a_replica_that_comes_back_gets_only_what_it_has_missed() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..300, 1).unwrap();
    settle(&mut sim);
    sim.crash(2);
    fill(&mut sim, id, 7..9, 2).unwrap();
    discard(&mut sim, id, 100..200);
    sim.run_for(SETTLE_MILLIS);
    reboot(&mut sim, 0..3);
    settle(&mut sim);
    assert_eq!(sim.hosts[2].pool.written_blocks, 302);
    assert_eq!(used_blocks(&sim), [200; 3]);
}

#[test]
fn a_long_discard_skips_the_holes() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 5000..5001, 1).unwrap();
    let before = sim.disk_operations;
    discard(&mut sim, id, 0..1 << 30);
    assert_eq!(used_blocks(&sim), [0; 3]);
    assert!(sim.disk_operations - before < 10);
}

#[test]
fn an_older_copy_of_a_disk_is_filled_again() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..1, 1).unwrap();
    let old = sim.hosts[0].pool.clone();
    (2..8).for_each(|it| fill(&mut sim, id, 0..1, it).unwrap());
    settle(&mut sim);
    sim.hosts[0].pool = old;
    // The pool commits other things before the replica is opened.
    (0..100).for_each(|_| sim.hosts[0].pool.commit());
    reboot(&mut sim, 0..3);
    settle(&mut sim);
    assert_eq!(read(&mut sim, 0, id), Ok(7));
}

#[test]
fn full_disks_refuse_only_new_blocks_and_the_replicas_stay_equal() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..2, 1).unwrap();
    sim.hosts[1].is_full = true;
    sim.hosts[2].is_full = true;
    assert_eq!(fill(&mut sim, id, 0..3, 2), Err(ObjectStoreError::Full));
    settle(&mut sim);
    assert_eq!(fill(&mut sim, id, 0..2, 3), Ok(()));
    // A single full replica is left behind, but still frees what is discarded.
    sim.hosts[1].is_full = false;
    assert_eq!(fill(&mut sim, id, 2..3, 4), Ok(()));
    discard(&mut sim, id, 0..2);
    assert!(sim.run_until(30, |it| used_blocks(it) == [1, 1, 0]));
    assert_eq!(sim.node(0).health().name(), "degraded");
    sim.hosts[2].is_full = false;
    settle(&mut sim);
}

#[test]
fn a_scrub_outvotes_a_wrong_block_and_reports_a_lost_one() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..1, 7).unwrap();
    fill(&mut sim, id, 50..51, 7).unwrap();
    for (number, host) in sim.hosts.iter_mut().enumerate() {
        let image = host.pool.images.get_mut(&id).unwrap();
        image.get_mut(&50).unwrap().is_damaged = true;
        if number == 0 {
            image.get_mut(&0).unwrap().data = Some([6; BLOCK_BYTES].into());
        }
    }
    sim.node(0).start_scrub();
    assert!(sim.run_until(10, |it| it.node(0).health().name() == "damaged"));
    assert_eq!(read(&mut sim, 0, id), Ok(7));
    discard(&mut sim, id, 50..51);
    sim.node(0).start_scrub();
    settle(&mut sim);
}

#[test]
fn snapshots_share_their_blocks_also_on_a_replica_that_was_away_or_is_new() {
    for lose in [Simulation::crash, Simulation::wipe] {
        let (mut sim, id) = sim_with_volume(3);
        fill(&mut sim, id, 0..100, 1).unwrap();
        settle(&mut sim);
        lose(&mut sim, 2);
        for (name, block) in [("monday", 5), ("tuesday", 6)] {
            snapshot(&mut sim, name);
            fill(&mut sim, id, block..block + 1, 2).unwrap();
        }
        sim.boot(2);
        settle(&mut sim);
        assert_eq!(used_blocks(&sim), [102; 3]);
        sim.run_on(2, async |it| {
            it.volumes()
                .delete_snapshot("disk".into(), "monday".into())
                .await
        })
        .unwrap();
        settle(&mut sim);
        assert_eq!(used_blocks(&sim), [101; 3]);
    }
}

#[test]
fn a_rollback_and_a_clone_reach_a_replica_that_was_away() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..100, 1).unwrap();
    snapshot(&mut sim, "monday");
    fill(&mut sim, id, 0..1, 2).unwrap();
    snapshot(&mut sim, "tuesday");
    sim.crash(2);
    let copy = sim.run_on(0, async |node| {
        let volumes = node.volumes();
        volumes
            .rollback(vec!["disk".into()], "monday".into())
            .await?;
        volumes
            .clone_snapshot("disk".into(), "tuesday".into(), "copy".into(), None)
            .await?;
        volumes
            .delete_snapshot("disk".into(), "tuesday".into())
            .await?;
        volumes.get("copy").map(|it| it.id)
    });
    sim.run_for(SETTLE_MILLIS);
    sim.boot(2);
    settle(&mut sim);
    assert_eq!(
        [id, copy.unwrap()].map(|it| read(&mut sim, 2, it)),
        [Ok(1), Ok(2)]
    );
}

#[test]
fn volumes_with_different_writers_are_taken_at_one_instant() {
    let (mut sim, log) = sim_with_volume(4);
    let data = create(&mut sim, "data", 1).unwrap();
    sim.run_on(0, async |it| it.planner().set_drained(3, true).await)
        .unwrap();
    sim.run_on(1, async |it| it.volumes().attach("data".into()).await)
        .unwrap();
    settle(&mut sim);
    sim.slow.insert((3, 1));
    let names = ["disk", "data"];
    let taken = sim.node(3).spawn(async move |it| {
        it.volumes()
            .snapshot(names.map(String::from).into(), "now".into(), false)
            .await
    });
    for byte in (1..=u8::MAX).take_while(|_| !taken.is_ready()) {
        write(&mut sim, 0, log, byte).unwrap();
        write(&mut sim, 1, data, byte).unwrap();
    }
    sim.run_for(SETTLE_MILLIS);
    let [logged, written] = names.map(|name| {
        let image = sim.node(3).volumes().get(name).unwrap().snapshots[0].image;
        sim.hosts[2].pool.contents(image).unwrap()[0].1[0]
    });
    assert!(
        [written, written + 1].contains(&logged),
        "{logged} {written}"
    );
}

#[test]
fn a_snapshot_whose_node_dies_holds_back_writes_briefly_and_leaves_nothing() {
    let (mut sim, id) = sim_with_volume(3);
    write(&mut sim, 0, id, 1).unwrap();
    sim.node(2).spawn(async |it| {
        it.volumes()
            .snapshot(vec!["disk".into()], "now".into(), false)
            .await
    });
    while sim.hosts[0].pool.images.len() == 1 {
        sim.run_for(1);
    }
    sim.crash(2);
    assert_eq!(write(&mut sim, 0, id, 2), Ok(()));
    assert!(sim.run_until(130, |it| it.hosts[0].pool.images.len() == 1));
}

#[test]
fn volumes_are_rolled_back_together_even_if_their_writer_dies() {
    let (mut sim, log) = sim_with_volume(3);
    let data = create(&mut sim, "data", 1).unwrap();
    let names = || vec![String::from("disk"), String::from("data")];
    sim.run_on(0, async move |it| {
        it.volumes().snapshot(names(), "empty".into(), false).await
    })
    .unwrap();
    fill(&mut sim, log, 0..1, 7).unwrap();
    fill(&mut sim, data, 0..1, 7).unwrap();
    settle(&mut sim);
    sim.node(0)
        .spawn(async move |it| it.volumes().rollback(names(), "empty".into()).await);
    while sim.node(0).volumes().get("disk").unwrap().head == log {
        sim.run_for(1);
    }
    reboot(&mut sim, 0..1);
    assert_eq!([log, data].map(|it| read(&mut sim, 0, it)), [Ok(0); 2]);
}

pub(super) fn damage(sim: &mut Simulation, host: usize, image: u64, block: u64) {
    let pool = &mut sim.hosts[host].pool;
    let blocks = pool.images.get_mut(&image).unwrap();
    blocks.get_mut(&block).unwrap().is_damaged = true;
    pool.commit();
}

#[test]
fn a_lost_block_stops_no_copy_and_fails_to_read_until_it_is_overwritten() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..20, 7).unwrap();
    settle(&mut sim);
    for (host, block) in [(0, 0), (1, 0), (0, 1), (1, 2)] {
        damage(&mut sim, host, id, block);
    }
    sim.wipe(2);
    sim.boot(2);
    assert!(sim.run_until(60, |sim| {
        let record = sim.node(0).volumes().get("disk").unwrap();
        record.in_sync().any(|it| Some(it) == sim.node(2).member())
    }));
    let copied = sim.hosts[2].pool.contents(id).unwrap();
    assert!(copied.iter().map(|it| it.0).eq(1..20));
    reboot(&mut sim, 0..3);
    sim.run_for(SETTLE_MILLIS);
    assert_eq!(sim.node(1).health().name(), "damaged");
    assert_eq!(read(&mut sim, 0, id), Err(ObjectStoreError::Lost));
    fill(&mut sim, id, 0..1, 8).unwrap();
    sim.node(0).start_scrub();
    settle(&mut sim);
}

/// Has node 2 try for 20 s to copy block 0, which neither source can read.
fn copy_from_unreadable_sources(sim: &mut Simulation, id: u64) {
    damage(sim, 0, id, 0);
    damage(sim, 1, id, 0);
    sim.wipe(2);
    sim.boot(2);
    sim.run_for(20_000);
}

fn make_sources_readable(sim: &mut Simulation, id: u64) {
    for host in &mut sim.hosts[..2] {
        let image = host.pool.images.get_mut(&id).unwrap();
        image.get_mut(&0).unwrap().is_damaged = false;
    }
}

#[test]
fn a_transient_read_error_of_all_sources_loses_no_block() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..1, 7).unwrap();
    for _ in 0..2 {
        settle(&mut sim);
        sim.run_for(60_000);
        copy_from_unreadable_sources(&mut sim, id);
        make_sources_readable(&mut sim, id);
    }
    settle(&mut sim);
}

#[test]
fn an_unreadable_block_that_was_discarded_does_not_shorten_the_next_wait() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..1, 7).unwrap();
    settle(&mut sim);
    copy_from_unreadable_sources(&mut sim, id);
    discard(&mut sim, id, 0..1);
    settle(&mut sim);
    fill(&mut sim, id, 0..1, 8).unwrap();
    settle(&mut sim);
    copy_from_unreadable_sources(&mut sim, id);
    make_sources_readable(&mut sim, id);
    settle(&mut sim);
    assert_eq!(read(&mut sim, 2, id), Ok(8));
}

#[test]
fn a_copy_waits_for_the_node_with_the_last_intact_block() {
    let (mut sim, id) = sim_with_volume(3);
    sim.crash(2);
    fill(&mut sim, id, 0..1, 7).unwrap();
    damage(&mut sim, 0, id, 0);
    sim.crash(1);
    reboot(&mut sim, 2..3);
    reboot(&mut sim, 0..1);
    sim.run_for(SETTLE_MILLIS);
    sim.boot(1);
    sim.run_for(SETTLE_MILLIS);
    assert_eq!(read(&mut sim, 0, id), Ok(7));
}

#[test]
fn a_scrub_reads_shared_blocks_once_despite_repairs_and_deleted_snapshots() {
    const BLOCKS: u64 = 2000;
    let (mut sim, id) = sim_with_volume(3);
    for first in (0..BLOCKS).step_by(100) {
        fill(&mut sim, id, first..first + 100, 1).unwrap();
    }
    damage(&mut sim, 1, id, 0);
    let names = ["monday", "tuesday", "wednesday"];
    names.iter().for_each(|it| snapshot(&mut sim, it));

    sim.node(0).start_scrub();
    let has_finished = names[..2].iter().cycle().take(60).any(|&name| {
        sim.run_for(500);
        sim.run_on(0, async move |it| {
            it.volumes()
                .delete_snapshot("disk".into(), name.into())
                .await
        })
        .unwrap();
        snapshot(&mut sim, name);
        !sim.node(0).is_scrubbing()
    });
    assert!(has_finished);
    assert!(sim.hosts[2].pool.read_blocks < BLOCKS + 200);
    let image = sim.node(0).volumes().get("disk").unwrap().snapshots[0].image;
    assert!(!sim.hosts[1].pool.images[&image][&0].is_damaged);
}

#[test]
fn the_first_copy_resumes_after_a_power_cut() {
    const BLOCKS: u64 = 7000;
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..1, 1).unwrap();
    settle(&mut sim);
    for host in &mut sim.hosts {
        let image = host.pool.images.get_mut(&id).unwrap();
        let block = image[&0].clone();
        image.extend((1..BLOCKS).map(|at| (at, block.clone())));
        host.pool.commit();
    }
    sim.wipe(2);
    sim.boot(2);
    assert!(sim.run_until(60, |sim| {
        let record = sim.node(0).volumes().get("disk").unwrap();
        let percent = record.resync_percent(&sim.node(0).map());
        percent.is_some_and(|it| it < 100)
    }));
    // The replica misses changes both in the part that it has, and beyond.
    fill(&mut sim, id, BLOCKS..BLOCKS + 1, 2).unwrap();
    assert_eq!(sim.node(0).volumes().get("disk").unwrap().resyncs.len(), 1);
    let before = sim.hosts[2].pool.written_blocks;
    sim.crash(2);
    fill(&mut sim, id, 0..1, 3).unwrap();
    discard(&mut sim, id, BLOCKS..BLOCKS + 1);
    sim.run_for(SETTLE_MILLIS);
    reboot(&mut sim, 0..3);
    settle(&mut sim);
    assert!(sim.hosts[2].pool.written_blocks - before < BLOCKS);
}

#[test]
fn a_rescue_during_a_resync_yields_the_state_before_it_or_refuses() {
    let lost = Err(ObjectStoreError::LostInRescue);
    for (is_new, is_full, found) in [
        (false, false, Ok(1)),
        (true, false, lost),
        (false, true, lost),
    ] {
        let (mut sim, id) = sim_with_volume(3);
        fill(&mut sim, id, 0..50, 1).unwrap();
        settle(&mut sim);

        sim.crash(2);
        fill(&mut sim, id, 0..100, 2).unwrap();
        if is_new {
            sim.wipe(2);
        }
        sim.hosts[2].is_full = is_full;

        // The second attempt must not take the torn head for the state before the resync.
        for _ in 0..2 {
            reboot(&mut sim, 2..3);
            let before = sim.hosts[2].pool.written_blocks;
            assert!((0..60_000).any(|_| {
                sim.run_for(1);
                sim.hosts[2].pool.written_blocks > before
            }));
            sim.hosts[2].pool.commit();
        }
        if is_full {
            sim.run_for(1000);
        }

        sim.crash(0);
        sim.crash(1);
        sim.run_on(2, async |node| {
            node.catalog.refresh().await?;
            node.planner().force_sole_replica(0).await
        })
        .unwrap();
        sim.run_for(SETTLE_MILLIS);

        assert_eq!(read(&mut sim, 2, id), found);
    }
}

#[test]
fn an_emptied_volume_is_not_taken_for_an_older_copy() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 0..1, 1).unwrap();
    settle(&mut sim);
    discard(&mut sim, id, 0..1);
    sim.hosts.iter_mut().for_each(|it| it.pool.commit());
    sim.crash(2);
    reboot(&mut sim, 0..2);
    assert_eq!(read(&mut sim, 0, id), Ok(0));
}

#[test]
fn a_full_replica_of_a_busy_volume_gives_up_its_clone() {
    let (mut sim, id) = sim_with_volume(3);
    fill(&mut sim, id, 1..2, 1).unwrap();
    settle(&mut sim);
    sim.hosts[2].is_full = true;
    for image_count in [2, 1] {
        assert!((0..SETTLE_MILLIS).any(|_| {
            write(&mut sim, 0, id, 7).unwrap();
            sim.hosts[2].pool.images.len() == image_count
        }));
    }
}
