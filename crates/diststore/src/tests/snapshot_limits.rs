//! The limits on snapshots, and the reserve for backups.

use super::sim_with_volume;
use super::simulation::Simulation;
use crate::DISTSTORE_SNAPSHOTS_MAX;
use crate::catalog::encode;
use crate::chunk::CHUNK_COUNT;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{PlacementMap, ShardMember};
use crate::volume::capacity::VOLUME_SNAPSHOTS_MAX;
use crate::volume::{
    SNAPSHOT_VOLUMES_MAX, SnapshotCounts, SnapshotRequest, SnapshotSet, VolumeSnapshot,
};
use rayos_base::subject::UserId;
use rayos_redis::STORE_COMMAND_BYTES_MAX;

/// The images in the pools of the smallest and of a usual disk.
const SMALL: usize = 128;
const LARGE: usize = 6144;
const REFUSED: ObjectStoreResult<()> = Err(ObjectStoreError::TooManySnapshots);

fn set_images_max(sim: &mut Simulation, host: usize, images_max: usize) {
    sim.node(host).state().volumes.images_max = Some(images_max);
    sim.run_for(1000);
    sim.catch_up(0, sim.log.len());
    sim.run_for(500);
}

fn single_node(images_max: usize) -> Simulation {
    let map = PlacementMap::new(1, 1, CHUNK_COUNT);
    let mut sim = Simulation::new(1, 1, &map);
    sim.node(0).state().own.disk.as_mut().unwrap().free_bytes = 1 << 30;
    set_images_max(&mut sim, 0, images_max);
    sim
}

fn create_volumes(sim: &mut Simulation, prefix: &str, count: usize, user: &str) -> Vec<String> {
    let names = Vec::from_iter((0..count).map(|it| format!("{prefix}{it}")));
    let user = UserId::named(user);
    for name in names.clone() {
        let created = sim.run_on(0, async move |it| it.volumes().create(name, 1, user).await);
        assert_eq!(created, Ok(()));
    }
    names
}

fn take(sim: &mut Simulation, volumes: &[String], name: &str) -> ObjectStoreResult<()> {
    let volumes = volumes.to_vec();
    let name = String::from(name);
    sim.run_on(0, async move |it| {
        it.volumes().snapshot(volumes, name, false).await
    })
}

/// Takes snapshots as an admin until one is refused.
fn fill(sim: &mut Simulation, volumes: &[String], prefix: &str) {
    let mut results = (0..).map(|it| take(sim, volumes, &format!("{prefix}{it}")));
    assert_eq!(results.find(Result::is_err), Some(REFUSED));
}

/// Takes the snapshot `name` of a schedule that has the snapshots `old` of `old_volumes`.
fn rotate(
    sim: &mut Simulation,
    volumes: &[String],
    name: &str,
    old_volumes: &[String],
    old: &[&str],
) -> ObjectStoreResult<()> {
    let set = |name: &&str| SnapshotSet {
        name: name.to_string(),
        volumes: old_volumes.to_vec(),
    };
    let request = SnapshotRequest {
        volumes: volumes.to_vec(),
        name: name.into(),
        label: None,
        has_quota: true,
        replaceable: old.iter().map(set).collect(),
    };
    sim.run_on(0, async move |it| it.volumes().take_snapshot(request).await)
}

fn names_of(sim: &Simulation, volume: &str, prefix: &str) -> Vec<String> {
    let record = sim.node(0).volumes().get(volume).unwrap();
    let names = record.snapshots.iter().map(|it| it.name.clone());
    names.filter(|it| it.starts_with(prefix)).collect()
}

#[test]
fn the_limit_on_snapshots_follows_the_smallest_node_also_while_that_is_off() {
    let (mut sim, _) = sim_with_volume(4);
    let limit = |sim: &Simulation| sim.node(0).volumes().snapshot_limits().ordinary;
    for host in 0..4 {
        set_images_max(&mut sim, host, LARGE);
    }
    assert_eq!(limit(&sim), DISTSTORE_SNAPSHOTS_MAX);

    set_images_max(&mut sim, 3, SMALL);
    assert_eq!(limit(&sim), 76);

    sim.crash(3);
    let is_out = |sim: &Simulation| sim.node(0).map().nodes[&3].is_out;
    assert!(sim.run_until(70, is_out));
    assert_eq!(limit(&sim), 76);

    // A node that has not mounted its pool yet reports no limit.
    sim.boot(3);
    assert!(sim.run_until(10, |it| !is_out(it)));
    assert_eq!(limit(&sim), 76);

    let drained = sim.run_on(0, async |it| it.planner().set_drained(3, true).await);
    assert_eq!(drained, Ok(()));
    assert_eq!(limit(&sim), DISTSTORE_SNAPSHOTS_MAX);
}

#[test]
fn hourly_and_daily_snapshots_of_forty_volumes_fit_into_a_users_share() {
    let mut sim = single_node(LARGE);
    let volumes = create_volumes(&mut sim, "v", 40, "ann");
    let shortage = |count| {
        let counts = volumes.iter().map(|it| (it.clone(), count)).collect();
        let node = sim.node(0);
        let found = node
            .volumes()
            .find_shortage(&SnapshotCounts::new(), &counts, true);
        found.map(|it| it.to_string())
    };

    assert_eq!(shortage(24 + 30 + 10), None);
    assert_eq!(
        shortage(80).unwrap(),
        "the volumes of user ann need 3200 snapshots, but their share is 2688"
    );
    assert_eq!(
        shortage(81).unwrap(),
        "volume v0 needs 81 snapshots, but has room for 80, besides 16 for backups"
    );
}

#[test]
fn an_admin_leaves_room_for_two_backups_at_their_peak_even_of_later_volumes() {
    let mut sim = single_node(SMALL);
    let mut volumes = create_volumes(&mut sim, "old", 4, "");
    fill(&mut sim, &volumes, "manual");
    volumes.extend(create_volumes(&mut sim, "new", 4, ""));
    assert_eq!(take(&mut sim, &volumes[7..], "more"), REFUSED);

    for target in ["near", "far"] {
        for run in 0..2 {
            let name = format!("backup:{target}:{run}");
            assert_eq!(take(&mut sim, &volumes, &name), Ok(()));
        }
        let name = format!("backup:{target}:2");
        assert_eq!(take(&mut sim, &volumes[..1], &name), Ok(()));
    }
    // Each volume can still be cloned for a resync.
    assert!(sim.hosts[0].pool.images.len() + volumes.len() < SMALL);

    fill(&mut sim, &volumes, "backup:third:");
    assert!(sim.hosts[0].pool.images.len() < SMALL);
}

#[test]
fn a_volume_that_is_full_of_snapshots_can_be_backed_up_even_after_the_limit_falls() {
    let mut sim = single_node(LARGE);
    let volumes = create_volumes(&mut sim, "v", 2, "");
    fill(&mut sim, &volumes, "manual");
    assert_eq!(names_of(&sim, "v0", "manual").len(), 80);

    set_images_max(&mut sim, 0, SMALL);
    fill(&mut sim, &volumes, "backup:");
    assert_eq!(names_of(&sim, "v0", "backup:").len(), 16);
}

#[test]
fn at_a_limit_a_snapshot_replaces_as_few_old_ones_as_it_must() {
    let mut sim = single_node(SMALL);
    let volumes = create_volumes(&mut sim, "v", 3, "ann");
    let first = &volumes[..1];
    let old = ["auto:a", "auto:b", "auto:c", "auto:d"];
    for (count, name) in old.iter().enumerate() {
        assert_eq!(rotate(&mut sim, first, name, first, &old[..count]), Ok(()));
    }
    assert_eq!(names_of(&sim, "v0", "auto:"), old);

    // The admin's snapshots also take the user's volumes beyond their share.
    fill(&mut sim, &volumes[2..], "manual");
    assert_eq!(rotate(&mut sim, first, "auto:e", first, &old), Ok(()));
    let kept = ["auto:b", "auto:c", "auto:d", "auto:e"];
    assert_eq!(names_of(&sim, "v0", "auto:"), kept);

    // Nothing is deleted unless that makes enough room.
    assert_eq!(
        rotate(&mut sim, &volumes, "auto:f", first, &kept[..2]),
        REFUSED
    );
    assert_eq!(names_of(&sim, "v0", "auto:"), kept);

    let grown = &volumes[..2];
    assert_eq!(rotate(&mut sim, grown, "auto:f", first, &kept), Ok(()));
    assert_eq!(
        names_of(&sim, "v0", "auto:"),
        ["auto:d", "auto:e", "auto:f"]
    );
}

#[test]
fn the_fullest_records_of_one_snapshot_fit_into_a_change_of_the_store() {
    let (sim, _) = sim_with_volume(3);
    let mut record = (*sim.node(0).volumes().get("disk").unwrap()).clone();
    let image = 1 << 34;
    let holder = ShardMember {
        node: u8::MAX,
        disk: u32::MAX,
    };
    let snapshot = VolumeSnapshot {
        image,
        name: "n".repeat(64),
        bytes: 8 << 40,
        created_secs: 1 << 34,
        label: Some(u64::MAX),
        charged_bytes: 8 << 40,
        holders: vec![holder; 6],
    };
    record.snapshots = vec![snapshot; VOLUME_SNAPSHOTS_MAX + 1];
    record.snapshot_sets = vec![image..image + 1; VOLUME_SNAPSHOTS_MAX + 1];

    // A change has the old and the new form of each record, and of the map.
    let records_bytes = SNAPSHOT_VOLUMES_MAX * encode(&record).len();
    let bytes = 2 * (records_bytes + encode(&*sim.node(0).map()).len());
    assert!(bytes < STORE_COMMAND_BYTES_MAX, "{bytes}");
}
