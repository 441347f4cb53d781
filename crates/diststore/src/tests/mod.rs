//! Simulation tests of distributed storage.

mod catalog_size;
mod copies;
mod history;
mod last_copy;
mod pages;
mod placement;
mod pool;
mod puts;
mod removal;
mod runs;
mod shares;
pub(crate) mod simulation;
mod slow_disks;
mod snapshot_limits;
mod volumes;

use super::*;
use crate::chunk::{BLOCK_BYTES, CHUNK_BYTES, CHUNK_COUNT};
use crate::error::ObjectStoreError;
use crate::map::{Consistency, PlacementMap};
use crate::node::ReplicaState;
use crate::objects::{ObjectName, ObjectRecord, ObjectWriter};
use rayos_base::seeds::{seeds, short_or_long};
use simulation::{Bug, Simulation};
use std::cell::Cell;
use std::collections::BTreeSet;

thread_local!(static VISITS: Cell<u64> = const { Cell::new(0) });

/// Counts a record of the catalog, or an extent of the space map, that an iterator has returned.
pub(crate) fn count_visit() {
    VISITS.set(visits() + 1);
}

fn visits() -> u64 {
    VISITS.get()
}

fn sim_with_volume(hosts: usize) -> (Simulation, u64) {
    let mut sim = Simulation::new(1, hosts, &PlacementMap::new(1, 3, CHUNK_COUNT));
    let id = create(&mut sim, "disk", 32 << 20).unwrap();
    (sim, id)
}

fn create(sim: &mut Simulation, name: &'static str, bytes: u64) -> Result<u64, ObjectStoreError> {
    sim.run_on(0, async move |node| {
        node.volumes().create(name.into(), bytes, None).await
    })?;
    Ok(sim.node(0).volumes().get(name)?.id)
}

fn write(sim: &mut Simulation, host: usize, id: u64, byte: u8) -> Result<(), ObjectStoreError> {
    sim.run_on(host, async move |node| {
        node.volumes().write(id, 0..1, &[byte; BLOCK_BYTES]).await
    })
}

fn read(sim: &mut Simulation, host: usize, id: u64) -> Result<u8, ObjectStoreError> {
    sim.run_on(host, async move |node| {
        Ok(node.volumes().read(id, 0..1).await?[0])
    })
}

#[test]
fn random_runs_are_linearizable_and_heal_for_any_seed() {
    let runs = seeds(100..short_or_long(110, 120))
        .map(|seed| runs::run(seed, None).unwrap_or_else(|why| panic!("{why}")));
    println!("{} operations", runs.sum::<u64>());
}

#[test]
fn random_runs_with_pages_are_linearizable_and_heal_for_any_seed() {
    for seed in seeds(0..8) {
        let memtable_bytes = [0, 200][seed as usize / 2 % 2];
        runs::run_with_memtable(seed, None, memtable_bytes).unwrap();
    }
}

#[test]
#[ignore = "it searches for a failing seed for each of 13 bugs"]
fn planted_bugs_are_found() {
    use Bug::*;
    // Each bug is paired with a seed known to expose it.
    for (bug, first) in [
        (AnswersBeforeDurable, 21),
        (CountsUnconfirmedWrites, 8),
        (AcceptsOldTokens, 28),
        (TrustsWipedDisk, 399),
        (ForgetsChanges, 2),
        (ForgetsDiscards, 14),
        (ReadsDamageAsHole, 38),
        (SwapsBlindly, 1),
        (MovesWithoutCopying, 11),
        (EvictsInSecret, 13),
        (NeverCatchesUp, 123),
        (FlushesNothing, 56),
        (ConfirmsEveryObject, 72),
    ] {
        let found =
            (first..first + 200).find_map(|seed| Some((seed, runs::run(seed, Some(bug)).err()?)));
        let (seed, why) = found.unwrap_or_else(|| panic!("{bug:?} is not found"));
        assert!(
            runs::run(seed, None).is_ok(),
            "seed {seed} fails without a bug"
        );
        println!("{bug:?}: seed {seed}: {why}");
    }
}

#[test]
fn each_level_does_what_it_promises_without_a_majority() {
    let none = ObjectStoreError::NoQuorum;
    for (level, written, found) in [
        (Consistency::Strong, Err(none), Err(none)),
        (Consistency::Causal, Ok(()), Err(none)),
        (Consistency::Eventual, Ok(()), Ok(7)),
    ] {
        let (mut sim, id) = sim_with_volume(3);
        sim.run_on(0, async move |node| {
            node.volumes().set_consistency("disk".into(), level).await
        })
        .unwrap();
        sim.run_for(2000);
        sim.cuts.extend([(0, 1), (0, 2)]);
        assert_eq!(
            (write(&mut sim, 0, id, 7), read(&mut sim, 0, id)),
            (written, found)
        );
        assert_eq!(read(&mut sim, 1, id), Ok(0));
        sim.cuts.clear();
        sim.run_for(10_000);
        assert_eq!(read(&mut sim, 1, id), Ok(written.map_or(0, |()| 7)));
    }
}

#[test]
fn a_former_writer_is_fenced_even_if_the_volume_comes_back_to_it() {
    let (mut sim, id) = sim_with_volume(3);
    sim.hosts[0].is_cut_from_store = true;
    sim.run_on(1, async |node| node.volumes().attach("disk".into()).await)
        .unwrap();
    assert_eq!(write(&mut sim, 1, id, 1), Ok(()));
    let late = sim
        .node(0)
        .spawn(async move |node| node.volumes().write(id, 0..1, &[2; BLOCK_BYTES]).await);
    sim.run_for(1000);
    sim.hosts[0].is_cut_from_store = false;
    sim.run_on(0, async |node| node.volumes().attach("disk".into()).await)
        .unwrap();
    sim.run_for(1000);
    assert_eq!(
        (late.try_recv(), read(&mut sim, 2, id)),
        (Some(Ok(Err(ObjectStoreError::NotAttached))), Ok(1))
    );
}

#[test]
fn an_attach_that_is_no_longer_wanted_leaves_the_volume_to_its_new_writer() {
    let (mut sim, id) = sim_with_volume(3);
    let (reply, caller) = rayos_base::oneshot::channel::<()>();
    let late = sim.node(2).spawn(async move |node| {
        let is_wanted = move || !reply.is_closed();
        node.volumes().attach_if("disk".into(), is_wanted).await
    });
    drop(caller);
    sim.run_on(1, async |node| node.volumes().attach("disk".into()).await)
        .unwrap();

    sim.run_for(1000);
    let refused = Err(ObjectStoreError::NotAttached);
    assert_eq!(late.try_recv(), Some(Ok(refused)));
    assert_eq!(write(&mut sim, 1, id, 1), Ok(()));
}

#[test]
fn a_locked_volume_stays_with_its_writer_until_that_unlocks_it_or_dies() {
    let (mut sim, id) = sim_with_volume(3);
    let lock = |sim: &mut Simulation, host: usize, is_locked: bool| {
        sim.run_on(host, async move |node| {
            node.volumes().set_locked("disk".into(), is_locked).await
        })
    };
    let attach = |sim: &mut Simulation, host: usize| {
        sim.run_on(host, async |node| {
            node.volumes().attach("disk".into()).await
        })
    };

    assert_eq!(lock(&mut sim, 1, true), Err(ObjectStoreError::NotAttached));
    lock(&mut sim, 0, true).unwrap();
    assert_eq!(attach(&mut sim, 1), Err(ObjectStoreError::Locked));
    let deleted = sim.run_on(0, async |node| node.volumes().delete("disk".into()).await);
    assert_eq!(deleted, Err(ObjectStoreError::Locked));
    assert_eq!(write(&mut sim, 0, id, 1), Ok(()));

    lock(&mut sim, 0, false).unwrap();
    attach(&mut sim, 1).unwrap();
    lock(&mut sim, 1, true).unwrap();
    sim.crash(1);
    assert!(sim.run_until(60, |it| it.node(2).heartbeat_of(1).is_none()));
    attach(&mut sim, 2).unwrap();
    assert!(!sim.node(2).volumes().get("disk").unwrap().is_locked);
}

#[test]
fn sixteen_nodes_replace_a_dead_one_and_take_it_back() {
    let (mut sim, id) = sim_with_volume(DISTSTORE_NODES_MAX);
    assert_eq!(write(&mut sim, 0, id, 7), Ok(()));

    let before = sim.node(0).map();
    let mut seen = BTreeSet::new();
    let dead = sim.node(0).volumes().get("disk").unwrap().in_sync_nodes()[2];

    let mut watch = |sim: &mut Simulation| {
        for _ in 0..1200 {
            sim.run_for(5);
            seen.extend(
                (0..32)
                    .flat_map(|it| sim.node(0).replica_states(it))
                    .map(|it| it.1 as usize),
            );
        }
        assert!(sim.is_healthy());
    };

    sim.crash(dead.into());
    sim.run_for(59_000);
    assert_eq!(sim.node(0).health().name(), "degraded");

    watch(&mut sim);
    let after = sim.node(0).map();
    assert!(
        before
            .shards
            .iter()
            .zip(&after.shards)
            .all(|(old, new)| (old != new) == old.has_replica_on(dead))
    );

    sim.boot(dead.into());
    watch(&mut sim);
    assert_eq!(seen.len(), ReplicaState::NAMES.len(), "{seen:?}");

    sim.run_for(7000);
    assert_eq!(
        sim.hosts
            .iter()
            .filter(|it| it.pool.used_blocks() > 0)
            .count(),
        3
    );
    assert_eq!(read(&mut sim, dead.into(), id), Ok(7));
}

#[test]
fn deleted_and_unfinished_data_is_freed_also_on_a_node_that_was_away() {
    let (mut sim, id) = sim_with_volume(3);
    assert_eq!(write(&mut sim, 0, id, 7), Ok(()));
    sim.run_on(1, async |node| {
        ObjectWriter::begin(&node, 1 << 20)
            .await?
            .write(vec![1; CHUNK_BYTES])
            .await
    })
    .unwrap();
    sim.run_for(100);
    sim.crash(2);
    sim.run_on(0, async |node| node.volumes().delete("disk".into()).await)
        .unwrap();
    sim.run_for(20_000);
    sim.boot(2);
    assert!(sim.run_until(30, |sim| {
        sim.hosts
            .iter()
            .all(|it| it.blocks.is_empty() && it.pool.images.is_empty())
    }));
}

#[test]
fn a_node_that_comes_back_compares_only_the_objects_that_it_may_have_missed() {
    const OLD_CHUNKS: usize = 200;
    let mut sim = Simulation::new(1, 3, &PlacementMap::new(1, 3, CHUNK_COUNT));
    let put = |sim: &mut Simulation, path: &'static str, chunks: usize| {
        let data = vec![7; chunks * CHUNK_BYTES];
        let put = async move |node: node::ObjectNode| {
            node.put_object(ObjectName::parse(path), &data).await
        };
        sim.run_on(0, put).unwrap();
    };
    let reads = |sim: &Simulation| sim.hosts.iter().map(|it| it.disk_reads).sum::<u64>();
    put(&mut sim, "bucket/old", OLD_CHUNKS);
    sim.crash(2);
    put(&mut sim, "bucket/missed", 2);
    // The writer forgets which replica missed the write.
    sim.crash(0);
    let before = reads(&sim);
    [0, 2].into_iter().for_each(|host| sim.boot(host));
    assert!(sim.run_until(20, Simulation::is_healthy));
    assert!(sim.hosts[2].blocks == sim.hosts[1].blocks);
    let count = reads(&sim) - before;
    assert!(count < OLD_CHUNKS as u64 / 2, "{count} reads");
}

#[test]
fn an_object_is_compared_no_more_once_all_replicas_have_it() {
    let mut sim = Simulation::new(1, 3, &PlacementMap::new(1, 3, CHUNK_COUNT));
    let name = || ObjectName::parse("bucket/missed");
    let is_confirmed = |sim: &Simulation| {
        let record = catalog::get_record::<ObjectRecord>(&sim.catalog, &name().catalog_field());
        record.unwrap().unwrap().is_replicated
    };
    sim.hosts[2].is_full = true;
    let put =
        async move |it: node::ObjectNode| it.put_object(name(), &vec![7; 40 * CHUNK_BYTES]).await;
    sim.run_on(0, put).unwrap();
    // Even a replica that does not know what it has missed is noticed.
    sim.bug = Some(Bug::NeverCatchesUp);
    sim.run_for(100_000);
    assert!(!is_confirmed(&sim));
    sim.bug = None;
    sim.hosts[2].is_full = false;
    assert!(sim.run_until(100, is_confirmed));
    assert!(sim.hosts[2].blocks == sim.hosts[0].blocks);
    sim.crash(2);
    sim.run_for(2000);
    sim.hosts.iter_mut().for_each(|it| it.disk_reads = 0);
    sim.boot(2);
    assert!(sim.run_until(20, Simulation::is_healthy));
    assert!(sim.hosts.iter().all(|it| it.disk_reads == 0));
}

#[test]
fn a_damaged_object_is_not_repaired_from_a_previous_owners_data() {
    let mut sim = Simulation::new(1, 3, &PlacementMap::new(1, 3, 1));
    let name = || ObjectName::parse("bucket/key");
    sim.run_on(0, async move |it| it.put_object(name(), b"old").await)
        .unwrap();
    sim.crash(2);
    let delete = move |edit: &mut catalog::CatalogEdit<'_>| {
        edit.remove(&name().catalog_field());
        Ok(())
    };
    sim.run_on(0, async move |it| it.catalog.edit(delete).await)
        .unwrap();
    sim.run_for(20_000);
    sim.run_on(0, async move |it| it.put_object(name(), b"text").await)
        .unwrap();
    // Now the object is damaged on host 0 and out of reach on host 1; host 2 still has the old object.
    sim.crash(1);
    *sim.hosts[0].blocks.values_mut().next().unwrap() = None;
    sim.boot(2);
    sim.run_for(20_000);
    let repaired = |sim: &Simulation| sim.node(0).state().counters.repaired;
    assert_eq!(repaired(&sim), 0);
    sim.boot(1);
    assert!(sim.run_until(30, Simulation::is_healthy));
    assert_eq!(repaired(&sim), 1);
}

#[test]
fn full_disks_and_lost_data_are_errors() {
    let (mut sim, _) = sim_with_volume(3);
    let object = sim
        .run_on(0, async |node| {
            node.put_object(ObjectName::parse("bucket/key"), b"text")
                .await
        })
        .unwrap();
    for (host, written, found) in [
        (0, Ok(()), Ok(4)),
        (1, Err(ObjectStoreError::Full), Ok(4)),
        (2, Err(ObjectStoreError::Full), Err(ObjectStoreError::Lost)),
    ] {
        sim.hosts[host].is_full = true;
        *sim.hosts[host].blocks.values_mut().next().unwrap() = None;
        let put = async |it: node::ObjectNode| {
            it.put_object(ObjectName::parse("bucket/more"), b"text")
                .await
        };
        assert_eq!(sim.run_on(0, put).map(drop), written);
        let object = object.clone();
        assert_eq!(
            sim.run_on(0, async move |node| Ok(node
                .read_object(&object, 99)
                .await?
                .len())),
            found
        );
    }
}

#[test]
fn a_replica_with_a_stuck_disk_delays_writes_once() {
    let (mut sim, id) = sim_with_volume(3);
    sim.hosts[2].is_disk_stuck = true;
    let began = sim.now;
    (0..200).for_each(|byte| write(&mut sim, 0, id, byte).unwrap());
    assert!(sim.now < began + quorum::ROUND_TIMEOUT + quorum::ROUND_TIMEOUT);
    assert_eq!(sim.node(0).health().name(), "degraded");
}

#[test]
fn random_fragments_do_no_harm() {
    let (mut sim, id) = sim_with_volume(3);
    for _ in 0..20_000 {
        let length = sim.prng.below(40) as u8;
        let declared = length + sim.prng.below(3) as u8;
        let mut fragment = vec![0, 0, 0, 0, declared, 0, 0, 0, 0, 0, 0, 0, 1];
        fragment.extend(
            (0..length).map(|_| [0, 0, 1, 1, 2, 3, 4, 17, 255][sim.prng.below(9) as usize]),
        );
        sim.node(0).receive_fragment(sim.now, 1, &fragment);
        sim.run_for(1);
    }

    assert_eq!(write(&mut sim, 0, id, 7), Ok(()));
}

#[test]
fn the_replicas_of_an_awaited_node_are_rebuilt_only_once_the_wait_has_ended() {
    let (mut sim, _) = sim_with_volume(4);
    assert!(sim.run_until(60, Simulation::is_healthy));
    let absent = sim.node(3).number;
    let is_given_up = |sim: &Simulation| {
        let map = sim.node(0).map();
        map.nodes.get(&absent).is_none_or(|it| it.is_out)
    };

    sim.crash(3);
    for _ in 0..3 {
        for node in [0, 1, 2].map(|host| sim.node(host)) {
            node.await_node(node.now(), absent);
        }
        assert!(!sim.run_until(30, is_given_up));
    }
    assert!(sim.run_until(40, is_given_up));
}
