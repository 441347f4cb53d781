//! Users and buckets that take all that they can of distributed storage.

use super::simulation::Simulation;
use crate::chunk::{CHUNK_BYTES, CHUNK_COUNT};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::PlacementMap;
use crate::objects::ObjectWriter;
use rayos_base::subject::UserId;

const MIB: u64 = 1 << 20;

fn sim_with_disk(free_bytes: u64) -> Simulation {
    let mut sim = Simulation::new(1, 1, &PlacementMap::new(1, 1, CHUNK_COUNT));
    set_free_bytes(&mut sim, free_bytes);
    sim
}

fn set_free_bytes(sim: &mut Simulation, free_bytes: u64) {
    let node = sim.node(0);
    node.state().own.disk.as_mut().unwrap().free_bytes = free_bytes;
}

fn create(sim: &mut Simulation, user: &str, number: usize, bytes: u64) -> ObjectStoreResult<()> {
    let name = format!("{user}{number}");
    let user = UserId::named(user);
    sim.run_on(0, async move |node| {
        node.volumes().create(name, bytes, user).await
    })
}

#[test]
fn a_users_volumes_leave_space_and_entries_for_the_others() {
    for (bytes, count) in [(100 * MIB, 6), (1, 168)] {
        let mut sim = sim_with_disk(1000 * MIB);
        for number in 0..count {
            assert_eq!(create(&mut sim, "ann", number, bytes), Ok(()));
        }
        let refused = Err(ObjectStoreError::VolumeShare);
        assert_eq!(create(&mut sim, "ann", count, bytes), refused);
        let deleted = sim.run_on(0, async |node| node.volumes().delete("ann0".into()).await);
        assert_eq!(deleted, Ok(()));
        assert_eq!(create(&mut sim, "ann", count, bytes), Ok(()));
        assert_eq!(create(&mut sim, "bob", 0, bytes), Ok(()));
        // No user has that name, so this is an admin's.
        assert_eq!(create(&mut sim, "Admin", 0, 2000 * MIB), Ok(()));
    }
}

#[test]
fn unfinished_uploads_count_and_stop_when_others_take_their_space() {
    let mut sim = sim_with_disk(1000 * MIB);
    let begin = |sim: &mut Simulation, bucket: &'static str, bytes| {
        sim.run_on(0, async move |node| {
            ObjectWriter::begin_in(&node, bucket, bytes).await
        })
    };
    let first = begin(&mut sim, "greedy", 500 * MIB).unwrap();
    let refused = Some(ObjectStoreError::BucketShare);
    assert_eq!(begin(&mut sim, "greedy", 200 * MIB).err(), refused);
    assert!(begin(&mut sim, "other", 200 * MIB).is_ok());
    drop(first);
    let mut second = begin(&mut sim, "greedy", 500 * MIB).unwrap();
    set_free_bytes(&mut sim, 600 * MIB);
    let written = sim.run_on(0, async move |_| second.write(vec![1; CHUNK_BYTES]).await);
    assert_eq!(written.err(), refused);
}

#[test]
fn growth_and_the_changes_in_snapshots_count_towards_the_share() {
    let mut sim = sim_with_disk(10 * MIB);
    create(&mut sim, "ann", 0, MIB).unwrap();
    sim.run_on(0, async |node| {
        let volumes = node.volumes();
        let id = volumes.get("ann0").unwrap().id;
        let refused = Err(ObjectStoreError::VolumeShare);
        let snapshot =
            |number: u32| volumes.snapshot(vec!["ann0".into()], number.to_string(), true);
        assert_eq!(volumes.grow("ann0".into(), 7 * MIB).await, refused);
        for number in 0..16 {
            if number >= 10 {
                volumes
                    .write(id, 0..256, &vec![1; MIB as usize])
                    .await
                    .unwrap();
            }
            assert_eq!(snapshot(number).await, Ok(()));
        }
        assert_eq!(snapshot(16).await, refused);
        volumes
            .delete_snapshot("ann0".into(), "12".into())
            .await
            .unwrap();
        assert_eq!(snapshot(16).await, Ok(()));
    });
}
