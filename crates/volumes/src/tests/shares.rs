//! Users who take all that they can of the pool.

use super::Rig;
use super::model::Model;
use crate::{VolumeError, VolumeOperation};
use rayos_base::seeds::seeds;
use rayos_base::subject::UserId;
use std::format;

const POOL_BLOCKS: u64 = 1024;

#[track_caller]
fn assert_over_quota(result: Result<(), VolumeError>) {
    assert!(matches!(result, Err(VolumeError::Quota(_))), "{result:?}");
}

/// Creates a volume, and writes every `stride`th block of it until the share is full.
fn take_all(rig: &mut Rig, user: &str, stride: u64) {
    rig.user = UserId::named(user);
    assert_eq!(rig.create(user, 1 << 30), Ok(()));
    let mut results = (0..).map(|at| rig.write(user, at * stride, &[1], false));
    assert_over_quota(results.find(Result::is_err).unwrap());
    assert_eq!(rig.flush(user), Ok(()));
}

fn used_blocks(rig: &Rig) -> u64 {
    rig.volumes.pool.counts.used().into()
}

#[test]
fn a_user_leaves_space_for_the_next_and_all_leave_some_for_the_admin() {
    // The map pages of scattered blocks take more than the data.
    for stride in [1, 100_000] {
        let mut rig = Rig::new(1, POOL_BLOCKS, 1);
        take_all(&mut rig, "ann", stride);
        assert!((600..680).contains(&used_blocks(&rig)));
        let mut rig = rig.cut();
        assert_over_quota(rig.write("ann", 1 << 29, &[2; 16], true));
        assert!(rig.volumes.users_without_space().eq(UserId::named("ann")));
        take_all(&mut rig, "bob", stride);
        assert!(used_blocks(&rig) > 750);
        for user in ["cy", "di", "ed"] {
            take_all(&mut rig, user, stride);
        }
        // A full share keeps nobody from overwriting.
        assert_eq!(rig.write("ann", 0, &[2], true), Ok(()));
        rig.user = None;
        assert_eq!(rig.create("db", POOL_BLOCKS), Ok(()));
        assert!(rig.fill_pool() > 100);
    }
}

#[test]
fn snapshots_and_clones_get_a_user_no_further_space() {
    let mut rig = Rig::new(1, POOL_BLOCKS, 1);
    take_all(&mut rig, "ann", 1);
    let discard = VolumeOperation::Discard;
    assert_eq!(rig.execute("ann", discard, 0, 8), Ok(()));
    assert_eq!(rig.flush("ann"), Ok(()));
    assert_eq!(rig.snapshot("ann", "monday"), Ok(()));
    assert_over_quota(rig.write("ann", 100, &[2; 32], true));
    assert_eq!(rig.clone_snapshot("monday", "copy"), Ok(()));
    assert_eq!(rig.delete("ann"), Ok(()));
    assert_eq!(rig.delete("monday"), Ok(()));
    let mut rig = rig.cut();
    assert_over_quota(rig.write("copy", 5000, &[2; 32], true));
    assert_eq!(rig.write("copy", 100, &[2; 32], true), Ok(()));
    // A snapshot would take over the charge of the volume.
    take_all(&mut rig, "bob", 1);
    assert_over_quota(rig.snapshot("copy", "pin"));
    assert_eq!(rig.delete("copy"), Ok(()));
    assert_eq!(rig.delete("bob"), Ok(()));
    rig.run_until_idle();
    take_all(&mut rig, "ann", 1);
    assert!(used_blocks(&rig) > 600);
}

#[test]
fn a_user_leaves_volumes_and_snapshots_for_the_next_and_for_the_admin() {
    let mut rig = Rig::with_db(1, POOL_BLOCKS, 1);
    for user in ["ann", "bob", "cy", "di"] {
        rig.user = UserId::named(user);
        let name = |kind: &str, at: usize| format!("{user}-{kind}{at}");
        let mut results = (0..).map(|at| rig.snapshot("db", &name("s", at)));
        assert_eq!(results.next(), Some(Ok(())));
        assert_over_quota(results.find(Result::is_err).unwrap());
        let mut results = (0..).map(|at| rig.create(&name("v", at), 1));
        assert_over_quota(results.find(Result::is_err).unwrap());
        rig = rig.cut();
        rig.user = UserId::named(user);
        assert_over_quota(rig.clone_snapshot("ann-s0", "more"));
    }
    assert_eq!(rig.delete("bob-v0"), Ok(()));
    rig.user = None;
    for name in ["one", "two", "three", "four"] {
        assert_eq!(rig.create(name, 1), Ok(()));
        assert_eq!(rig.snapshot("ann-v0", &format!("{name}-s")), Ok(()));
    }
}

#[test]
fn no_block_of_a_user_goes_uncharged_for_any_seed() {
    for seed in seeds(0..3) {
        let mut rig = Rig::new(seed, 4096, 1);
        let empty_blocks = used_blocks(&rig);
        let mut model = Model::new(seed);
        for round in 1..=300 {
            rig.user = UserId::named("ann");
            model.run_operation(&mut rig);
            if round % 10 != 0 {
                continue;
            }
            rig.volumes.request_commit();
            rig.run_until_idle();
            if round % 50 == 0 {
                rig = rig.cut();
            }
            let usage = rig.volumes.pool.space_usage(UserId::named("ann").unwrap());
            assert!(usage.own >= used_blocks(&rig) - empty_blocks, "{usage:?}");
        }
    }
}
