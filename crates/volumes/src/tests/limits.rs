//! Limits of volumes and tenants.

use super::super::*;
use super::audit::audit;
use super::{Rig, fill, name};
use crate::limits::{VOLUME_REQUESTS_MAX, VOLUME_SNAPSHOTS_MAX, VOLUMES_MAX};
use rayos_base::tenant::Tenant;
use std::vec::Vec;

pub(super) fn limit(rig: &mut Rig, requests_per_s: Option<u64>, bytes_per_s: Option<u64>) {
    let limits = VolumeLimits {
        requests_per_s,
        bytes_per_s,
    };
    let volume = name("db");
    assert_eq!(rig.change(VolumeChange::Limit { volume, limits }), Ok(()));
}

/// Seconds taken by `reads` single-block reads.
fn seconds_for(rig: &mut Rig, volume: &str, reads: u64) -> f64 {
    let began = rig.now;
    for _ in 0..reads {
        rig.read(volume, 0, 1).expect("it waits and is not refused");
    }
    rig.now.since(began).as_nanos() as f64 / 1e9
}

#[test]
fn a_rate_limit_applies_only_to_its_volume() {
    let mut rig = Rig::with_db(1, 512, 600);
    assert_eq!(rig.create("other", 600), Ok(()));
    limit(&mut rig, Some(50), None);
    rig.run_until_idle();
    // Five reads pass at once, and then one every fiftieth of a second.
    let took = seconds_for(&mut rig, "db", 105);
    assert!((1.99..2.05).contains(&took), "{took}");
    assert!(seconds_for(&mut rig, "other", 100) < 0.01);
    limit(&mut rig, None, Some(1 << 20));
    let took = seconds_for(&mut rig, "db", 32 + 256);
    assert!((0.99..1.05).contains(&took), "{took}");
    let counters = rig.live(0).counters;
    assert!(counters.throttled > 300, "{counters:?}");
    // The limits survive a power cut.
    let mut rig = rig.cut();
    let took = seconds_for(&mut rig, "db", 32 + 256);
    assert!((0.99..1.05).contains(&took), "{took}");
    limit(&mut rig, None, None);
    assert!(seconds_for(&mut rig, "db", 100) < 0.01);
}

#[test]
fn an_attachment_is_exclusive_and_survives_a_power_cut() {
    let mut rig = Rig::with_db(2, 512, 600);
    let one = Tenant::new(1).expect("one");
    let two = Tenant::new(2).expect("two");
    let attach = |tenant| VolumeChange::Attach {
        volume: name("db"),
        tenant,
    };
    assert_eq!(rig.change(attach(one)), Ok(()));

    let taken = VolumeError::AttachedTo {
        name: name("db"),
        tenant: one,
    };
    let mut rig = rig.cut();
    assert_eq!(rig.change(attach(two)), Err(taken.clone()));
    assert_eq!(rig.delete("db"), Err(taken.clone()));
    assert_eq!(rig.read("db", 0, 1), Err(taken));

    for tenant in [two, one] {
        rig.caller = VolumeCaller::Tenant(tenant);
        assert_eq!(rig.start_read("db", 0).is_ok(), tenant == one);
    }

    rig.caller = VolumeCaller::Kernel;
    let detach = VolumeChange::Detach { volume: name("db") };
    assert_eq!(rig.change(detach.clone()), Ok(()));
    assert!(
        rig.volumes.next_completion().is_some(),
        "its last request came first"
    );

    let none = VolumeError::NotAttached { name: name("db") };
    assert_eq!(rig.change(detach), Err(none));
    assert_eq!(rig.read("db", 0, 1), Ok([0].into()));
}

#[test]
fn all_accepted_requests_complete_and_excess_ones_are_rejected() {
    for seed in 0..20 {
        let mut rig = Rig::new(seed, 1024, 1);
        rig.disks.transfer_bytes_max = 16 << 10;
        assert_eq!(rig.create("db", 70_000), Ok(()));

        let mut submitted = 0;
        for number in 0..3 * VOLUME_REQUESTS_MAX as u64 {
            let block = rig.prng.below(2_000) * 30;
            let blocks = 1 + rig.prng.below(16);
            let mut data = rig.buffer();
            for segment in 0..blocks as usize {
                fill(serve::block_mut(&mut data, segment), number + 1);
            }

            let operation = match rig.prng.below(4) {
                0 => VolumeOperation::Read,
                1 => VolumeOperation::Discard,
                _ => VolumeOperation::Write {
                    is_synced: number % 5 == 0,
                },
            };
            let data = match operation {
                VolumeOperation::Discard => {
                    rig.data.push(data);
                    None
                }
                _ => Some(data),
            };

            match rig.submit("db", operation, block, blocks, data) {
                Ok(_) => submitted += 1,
                Err(error) => assert_eq!(error, VolumeError::Busy),
            }
            if number % 3 == 0 {
                rig.run_event();
            }
        }
        assert!(submitted >= VOLUME_REQUESTS_MAX);

        for _ in 0..submitted {
            let done = rig.wait();
            assert_eq!(done.result, Ok(()));
            rig.data.extend(done.request.data);
        }
        rig.run_until_idle();
        audit(&rig, 0);
    }
}

#[test]
fn invalid_names_and_ranges_are_rejected() {
    let mut rig = Rig::with_db(3, 512, 600);
    assert_eq!(
        rig.create("db", 600),
        Err(VolumeError::NameTaken { name: name("db") })
    );
    for bad in ["", "1a", "a b", "a/b", "ä"] {
        assert_eq!(rig.create(bad, 600), Err(VolumeError::BadName), "{bad}");
    }
    let out = VolumeError::OutOfRange { blocks: 600 };
    assert_eq!(rig.read("db", 590, 11), Err(out.clone()));
    assert_eq!(rig.read("db", u64::MAX, 2), Err(out));
    assert_eq!(rig.read("no", 0, 1), Err(VolumeError::NoVolume));
    let found: Vec<_> = (0..40)
        .map(|at| rig.create(&std::format!("v{at}"), 1))
        .collect();
    assert_eq!(found.iter().filter(|result| result.is_ok()).count(), 31);
    assert_eq!(found[39], Err(VolumeError::TooManyVolumes));
}

#[test]
fn a_large_log_holds_thousands_of_volumes_and_snapshots() {
    let mut rig = Rig::new(1, 2048, 1);
    rig.journal.sectors = 1 << 17;
    rig.journal.checkpoint_every = 3000;
    rig.step();
    let volume = |at| std::format!("v{at}");
    assert_eq!(rig.create("v0", 1), Ok(()));
    assert_eq!(rig.write("v0", 0, &[7], true), Ok(()));
    for at in 0..VOLUME_SNAPSHOTS_MAX {
        assert_eq!(rig.snapshot("v0", &std::format!("s{at}")), Ok(()));
    }
    for at in 1..VOLUMES_MAX {
        assert_eq!(rig.clone_snapshot("s0", &volume(at)), Ok(()));
    }
    assert_eq!(rig.create("more", 1), Err(VolumeError::TooManyVolumes));
    let refused = rig.snapshot("v0", "more");
    assert_eq!(refused, Err(VolumeError::TooManySnapshots));
    // These changes leave no dirty pages, so only the size of a record ends their transactions.
    for at in 300..600 {
        let discard = VolumeOperation::Discard;
        assert_eq!(rig.execute(&volume(at), discard, 0, 1), Ok(()));
    }
    assert_eq!(rig.write(&volume(VOLUMES_MAX - 1), 0, &[8], true), Ok(()));
    assert!(rig.volumes.view().checkpoints > 1);
    let all = audit(&rig.cut(), 0);
    assert_eq!(all.snapshots.len(), VOLUME_SNAPSHOTS_MAX);
    let first_block = |at| all.volumes[&volume(at)].get(&0).copied();
    let found = [299, 599, VOLUMES_MAX - 1].map(first_block);
    assert_eq!(found, [Some(7), None, Some(8)]);
}
