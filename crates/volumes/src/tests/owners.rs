//! An owner reaches only its own volumes and snapshots.

use super::audit::audit;
use super::{FIRST, Rig, name};
use crate::limits::VOLUMES_DISTSTORE_MAX;
use crate::{
    BLOCK_BYTES, BLOCK_SECTORS, MemberState, VolumeChange, VolumeError, VolumeLimits,
    VolumeOperation, VolumeOwner,
};
use rayos_base::tenant::Tenant;
use std::string::{String, ToString};
use std::vec::Vec;
use std::{format, vec};

fn volumes_of(rig: &Rig, owner: VolumeOwner) -> Vec<String> {
    let mut names = Vec::new();
    rig.volumes.visit_volumes(owner, &mut |volume| {
        names.push(volume.name.to_string());
    });
    names
}

#[test]
fn no_other_owner_finds_or_changes_a_volume_its_snapshot_or_its_clone() {
    let mut rig = Rig::new(1, 2048, 1);
    rig.owner = VolumeOwner::Store;
    assert_eq!(rig.create("db", 8), Ok(()));
    assert_eq!(rig.write("db", 0, &[7], true), Ok(()));
    assert_eq!(rig.snapshot("db", "monday"), Ok(()));
    assert_eq!(rig.clone_snapshot("monday", "copy"), Ok(()));
    let mut rig = rig.cut();

    let absent = Err(VolumeError::NoVolume);
    for owner in VolumeOwner::ALL {
        if owner == VolumeOwner::Store {
            continue;
        }

        rig.owner = owner;
        assert!(volumes_of(&rig, owner).is_empty());
        assert_eq!(
            rig.clone_snapshot("monday", "x"),
            Err(VolumeError::NoSnapshot)
        );
        assert_eq!(rig.delete("monday"), absent);

        for text in ["db", "copy"] {
            assert_eq!(rig.read(text, 0, 1), Err(VolumeError::NoVolume));
            assert_eq!(rig.snapshot(text, "x"), absent);
            assert_eq!(rig.restore(text, "monday"), absent);
            assert_eq!(rig.delete(text), absent);

            let changes = [
                VolumeChange::Attach {
                    volume: name(text),
                    tenant: Tenant::KERNEL,
                },
                VolumeChange::Detach { volume: name(text) },
                VolumeChange::Limit {
                    volume: name(text),
                    limits: VolumeLimits::default(),
                },
                VolumeChange::Copy {
                    volume: name(text),
                    name: name("x"),
                    user: None,
                },
                VolumeChange::Publish {
                    volume: name(text),
                    name: name("x"),
                },
            ];
            for change in changes {
                assert_eq!(rig.change(change), absent);
            }
        }
    }

    rig.owner = VolumeOwner::Users;
    assert_eq!(rig.create("db", 8), Ok(()));
    assert_eq!(rig.write("db", 0, &[9], true), Ok(()));
    assert_eq!(rig.snapshot("db", "monday"), Ok(()));
    let mut rig = rig.cut();
    assert_eq!(rig.read("db", 0, 1), Ok(vec![9]));
    assert_eq!(rig.delete("db"), Ok(()));
    rig.owner = VolumeOwner::Store;
    assert_eq!(rig.read("db", 0, 1), Ok(vec![7]));
}

#[test]
fn a_mount_deletes_copies_and_imports_unless_they_were_published() {
    let mut rig = Rig::new(1, 2048, 1);
    rig.owner = VolumeOwner::Import;
    for text in ["whole", "half"] {
        assert_eq!(rig.create(text, 8), Ok(()));
        assert_eq!(rig.write(text, 0, &[7], true), Ok(()));
    }
    let publish = |text| VolumeChange::Publish {
        volume: name(text),
        name: name("disk"),
    };
    assert_eq!(rig.change(publish("whole")), Ok(()));
    let taken = VolumeError::NameTaken { name: name("disk") };
    assert_eq!(rig.change(publish("half")), Err(taken));
    rig.owner = VolumeOwner::Backup;
    let copy = VolumeChange::Copy {
        volume: name("disk"),
        name: name("copy"),
        user: None,
    };
    assert_eq!(rig.change(copy), Ok(()));
    rig.owner = VolumeOwner::Users;
    assert_eq!(rig.write("disk", 0, &[8], true), Ok(()));
    rig.owner = VolumeOwner::Backup;
    assert_eq!(rig.read("copy", 0, 1), Ok(vec![7]));

    let mut rig = rig.cut();
    assert!(volumes_of(&rig, VolumeOwner::Import).is_empty());
    assert!(volumes_of(&rig, VolumeOwner::Backup).is_empty());
    assert_eq!(rig.read("disk", 0, 1), Ok(vec![8]));
    assert_eq!(audit(&rig, 0).volumes.len(), 1);
}

#[test]
fn another_owners_copy_of_a_snapshot_has_its_data_and_outlives_it() {
    let mut rig = Rig::new(1, 2048, 1);
    assert_eq!(rig.create("db", 8), Ok(()));
    assert_eq!(rig.write("db", 0, &[7], true), Ok(()));
    assert_eq!(rig.snapshot("db", "monday"), Ok(()));
    assert_eq!(rig.write("db", 0, &[8], true), Ok(()));

    rig.owner = VolumeOwner::Containers;
    let copy = VolumeChange::Copy {
        volume: name("monday"),
        name: name("copy"),
        user: None,
    };
    assert_eq!(rig.change(copy), Ok(()));
    rig.owner = VolumeOwner::Users;
    assert_eq!(rig.delete("monday"), Ok(()));

    let mut rig = rig.cut();
    rig.owner = VolumeOwner::Containers;
    assert_eq!(rig.read("copy", 0, 1), Ok(vec![7]));
    assert_eq!(audit(&rig, 0).volumes.len(), 2);
}

#[test]
fn a_replaced_volume_keeps_its_snapshots_and_reaches_a_member_that_is_being_resynced() {
    let mut rig = Rig::new(1, 2048, 2);
    for text in ["disk", "large"] {
        assert_eq!(rig.create(text, 1000), Ok(()));
    }
    assert_eq!(rig.write("disk", 0, &[1, 2], true), Ok(()));
    assert_eq!(rig.snapshot("disk", "before"), Ok(()));
    for block in (0..960).step_by(32) {
        assert_eq!(rig.write("large", block, &[9; 32], false), Ok(()));
    }
    rig.owner = VolumeOwner::Import;
    let copy = VolumeChange::Copy {
        volume: name("disk"),
        name: name("new"),
        user: None,
    };
    assert_eq!(rig.change(copy), Ok(()));
    assert_eq!(rig.write("new", 0, &[3], true), Ok(()));
    rig.run_until_idle();
    rig.volumes.pool.members.set_state(0, MemberState::Stale);
    rig.disks.images[0].bytes[(FIRST + BLOCK_SECTORS) as usize * 512..].fill(0xbb);
    assert_eq!(rig.volumes.scrub.start(&rig.volumes.pool), Ok(()));
    // The walk is in `large` by then: behind `disk`, and before `new`.
    rig.run_until(|it| it.view().running.filter(|walk| walk.checked > 20));
    let replace = VolumeChange::Replace {
        volume: name("new"),
        target: name("disk"),
    };
    assert_eq!(rig.change(replace), Ok(()));
    rig.run_until_idle();
    assert_eq!(audit(&rig, 0), audit(&rig, 1));

    let mut rig = rig.cut();
    assert_eq!(rig.read("disk", 0, 2), Ok(vec![3, 2]));
    assert_eq!(rig.restore("disk", "before"), Ok(()));
    assert_eq!(rig.read("disk", 0, 2), Ok(vec![1, 2]));
}

#[test]
fn users_cannot_take_the_last_slots_from_the_kernel() {
    let mut rig = Rig::new(1, 2048, 1);
    for number in 0..rig.volumes.pool.volumes_max() {
        assert_eq!(rig.create(&format!("v{number}"), 1), Ok(()));
    }
    for owner in VolumeOwner::ALL {
        rig.owner = owner;
        let is_essential = matches!(owner.name(), "store" | "diststore" | "backup" | "history");
        assert_eq!(rig.create("more", 1).is_ok(), is_essential, "{owner}");
    }
}

#[test]
fn a_clone_counts_the_shared_blocks_that_it_overwrites_as_new() {
    let new_blocks = |rig: &Rig| {
        let mut bytes = 0;
        rig.volumes.visit_volumes(rig.owner, &mut |volume| {
            bytes += volume.new_bytes;
        });
        bytes / BLOCK_BYTES as u64
    };
    let mut rig = Rig::new(1, 2048, 1);
    assert_eq!(rig.create("unpacked", 8), Ok(()));
    assert_eq!(rig.write("unpacked", 0, &[1, 2, 3, 4], true), Ok(()));
    assert_eq!(rig.snapshot("unpacked", "image"), Ok(()));
    assert_eq!(rig.delete("unpacked"), Ok(()));
    assert_eq!(rig.clone_snapshot("image", "root"), Ok(()));
    assert_eq!(new_blocks(&rig), 0);
    for _ in 0..2 {
        assert_eq!(rig.write("root", 0, &[5, 6, 7], true), Ok(()));
        // The fourth is the page of the map.
        assert_eq!(new_blocks(&rig), 4);
    }
    assert_eq!(rig.execute("root", VolumeOperation::Discard, 2, 2), Ok(()));
    assert_eq!(new_blocks(&rig), 3);
}

#[test]
fn layers_leave_slots_for_root_disks() {
    let mut rig = Rig::new(1, 2048, 1);
    rig.owner = VolumeOwner::Layers;
    let refusal = (0..).find_map(|number| rig.create(&format!("v{number}"), 1).err());
    assert_eq!(refusal, Some(VolumeError::TooManyLayers));
    rig.owner = VolumeOwner::Containers;
    assert_eq!(rig.create("root", 1), Ok(()));
}

#[test]
fn distributed_storage_takes_no_slots_from_others() {
    let mut rig = Rig::new(1, 2048, 1);
    rig.owner = VolumeOwner::Diststore;
    for number in 0..rig.volumes.pool.diststore_volumes_max() {
        assert_eq!(rig.create(&format!("v{number}"), 1), Ok(()));
    }
    for owner in VolumeOwner::ALL {
        rig.owner = owner;
        assert_eq!(
            rig.create("more", 1).is_err(),
            owner == VolumeOwner::Diststore
        );
    }
}

#[test]
fn a_large_disk_holds_thousands_of_replicas_and_lists_no_intact_forks() {
    let mut rig = Rig::new(1, 2048, 1);
    // This is the log of a disk of 4 GiB or more.
    rig.journal.sectors = 65_528;
    rig.journal.checkpoint_every = 3000;
    rig.step();
    rig.owner = VolumeOwner::Diststore;
    assert_eq!(rig.create("head", 1), Ok(()));
    assert_eq!(rig.write("head", 0, &[7], true), Ok(()));

    let refusal = (1..).find_map(|number| {
        let fork = VolumeChange::Fork {
            from: name("head"),
            name: name(&format!("fork{number}")),
        };
        rig.change(fork).err()
    });
    assert_eq!(refusal, Some(VolumeError::TooManyVolumes));

    let rig = rig.cut();
    let count = volumes_of(&rig, VolumeOwner::Diststore).len();
    assert_eq!(count, VOLUMES_DISTSTORE_MAX);

    let mut listed = Vec::new();
    rig.volumes
        .visit_listed_volumes(VolumeOwner::Diststore, &mut |volume| {
            listed.push(volume.name.to_string());
        });
    assert_eq!(listed, ["head"]);
}
