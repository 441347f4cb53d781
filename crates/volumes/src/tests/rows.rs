//! Table rows survive a round trip.

use crate::limits::{VOLUME_DIRTY_TREES_MAX, VOLUMES_MAX};
use crate::owner::VolumeOwner;
use crate::page::BlockPointer;
use crate::row::{
    BlockMapTree, JournalRecord, JournalRow, PoolRow, RowError, SnapshotRow, SpaceMapRow,
    VolumeKind, VolumeLimits, VolumeName, VolumeRow, WriteIntent,
};
use crate::share::Charge;
use rayos_base::subject::UserId;
use rayos_base::tenant::Tenant;
use std::vec;

fn tree() -> BlockMapTree {
    BlockMapTree {
        root: BlockPointer {
            block: 5,
            crc: 6,
            birth: 7,
        },
        data_blocks: 8,
        map_pages: 9,
    }
}

fn rows() -> vec::Vec<JournalRow> {
    let pool = PoolRow {
        origin: Default::default(),
        id: 1,
        blocks: 100,
        members: 2,
        stale: 2,
        last_id: 11,
        disks: [5, 6, 0],
    };

    let volume = VolumeRow {
        id: 10,
        owner: VolumeOwner::Import,
        name: VolumeName::truncated("db"),
        kind: VolumeKind::Object,
        tenant: Tenant::new(3),
        is_damaged: true,
        blocks: 1 << 20,
        tree: tree(),
        latest_snapshot: 11,
        family: 9,
        limits: VolumeLimits {
            requests_per_s: Some(100),
            bytes_per_s: None,
        },
    };

    let snapshot = SnapshotRow {
        id: 11,
        owner: VolumeOwner::Containers,
        name: VolumeName::truncated("db-monday"),
        kind: VolumeKind::Object,
        volume: 10,
        parent: 0,
        blocks: 1 << 20,
        tree: tree(),
    };

    vec![
        JournalRow::Pool(pool),
        JournalRow::Volume(31, volume),
        JournalRow::SpaceMap(SpaceMapRow {
            area: 12,
            root: crate::SpaceEntry {
                crc: 13,
                used: 1,
                is_in_second_slot: true,
            },
        }),
        JournalRow::Tree(31, 10, BlockMapTree::default()),
        JournalRow::Snapshot(127, snapshot),
        JournalRow::SnapshotDeleted(127),
        JournalRow::VolumeDeleted(31),
        JournalRow::VolumeDeleted(256),
        JournalRow::SnapshotDeleted(4095),
        JournalRow::Charge(
            10,
            Charge {
                user: UserId::named("ann").unwrap(),
                blocks: 14,
            },
        ),
        JournalRow::ChargedBlocks(10, 15),
        JournalRow::Intent(WriteIntent {
            volume: 10,
            block: 16,
            pool_block: 17,
            crc: 18,
        }),
        JournalRow::IntentsCommitted(19),
        JournalRow::TableBegin,
        JournalRow::TableContinue,
        JournalRow::TableEnd,
    ]
}

fn parse(bytes: &[u8]) -> Result<(u64, vec::Vec<JournalRow>), RowError> {
    let mut rows = vec::Vec::new();
    let generation = JournalRecord::parse(bytes, &mut |_, row| {
        rows.push(row);
        Ok(())
    })?;
    Ok((generation, rows))
}

#[test]
fn rows_round_trip_unless_truncated_or_followed_by_bytes() {
    let mut record = JournalRecord::new(77);
    for row in rows() {
        assert_eq!(record.push(&row), Ok(()));
    }
    assert_eq!(parse(record.as_bytes()), Ok((77, rows())));
    for end in 0..record.as_bytes().len() {
        assert!(parse(&record.as_bytes()[..end]).is_err(), "{end}");
    }
    let mut longer = record.as_bytes().to_vec();
    longer.push(0);
    assert_eq!(parse(&longer), Err(RowError::Length));
}

#[test]
fn a_record_of_another_version_or_without_one_is_refused() {
    let mut bytes = JournalRecord::new(1).as_bytes().to_vec();
    for version in [1, 3] {
        bytes[3] = version;
        assert_eq!(parse(&bytes), Err(RowError::Version(version)));
    }
    // Such a pool may have no owners, so the kernel's volumes would pass for those of users.
    bytes[..4].copy_from_slice(b"RVOL");
    assert_eq!(parse(&bytes), Err(RowError::BadMagic));
}

#[test]
fn a_full_record_takes_no_part_of_a_row() {
    let mut record = JournalRecord::new(1);
    let row = &rows()[1];
    while record.push(row).is_ok() {}
    let (_, rows) = parse(record.as_bytes()).expect("it is whole");
    assert_eq!(rows.len(), usize::from(record.row_count()));
    assert!(rows.iter().all(|other| other == row));
}

#[test]
fn the_roots_of_all_changed_volumes_fit_into_one_record() {
    let mut record = JournalRecord::new(1);
    for slot in VOLUMES_MAX - VOLUME_DIRTY_TREES_MAX..VOLUMES_MAX {
        assert_eq!(record.push(&JournalRow::Tree(slot, 1, tree())), Ok(()));
        assert_eq!(record.push(&JournalRow::ChargedBlocks(1, 1)), Ok(()));
    }
    for row in &rows() {
        assert_eq!(record.push(row), Ok(()));
    }
}
