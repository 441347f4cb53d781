//! Checks that no node deletes the last intact copy of acknowledged data.
//!
//! Each block of a volume and each object repeats a value of its own, so copies are found by their contents.
//!
//! A node deletes the images that the catalog does not give it, perhaps after a reboot. So such an image counts as
//! deleted from the commit on. An image that is being filled does not count yet.

use super::simulation::{Host, Simulation};
use crate::catalog::{decode, records_with_prefix};
use crate::chunk::STORED_CHUNK_BLOCKS;
use crate::map::ShardMember;
use crate::volume::{VOLUME_FOLDER, VolumeRecord};
use rayos_base::time::{Duration, Instant};
use std::collections::{BTreeMap, BTreeSet};

/// No node can know of a sector that goes bad between the check of the other copies and the deletion.
const CHECK_TO_DELETION: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Copies {
    /// The values that were acknowledged, and that no user has overwritten or deleted.
    pub wanted: BTreeSet<u64>,
    /// Each value with a host that has it.
    intact: BTreeSet<(u64, usize)>,
    /// When a fault last destroyed a copy of each value.
    pub destroyed_at: BTreeMap<u64, Instant>,
    pub violation: Option<String>,
}

pub(super) fn first_word(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.as_chunks().0[0])
}

fn values_in_chunks(host: &Host) -> impl Iterator<Item = u64> {
    let blocks = host.blocks.iter();
    let first_blocks = blocks.filter(|it| it.0 % STORED_CHUNK_BLOCKS == 1);
    let with_header = first_blocks.filter(|it| host.blocks[&(it.0 - 1)].is_some());
    with_header.filter_map(|it| it.1.as_deref().map(first_word))
}

pub(super) fn values_in_image(host: &Host, image: u64) -> impl Iterator<Item = u64> {
    let blocks = host.pool.durable.get(&image).into_iter().flatten();
    let intact = blocks.filter(|it| !it.1.is_damaged);
    intact.filter_map(|it| it.1.data.as_deref().map(first_word))
}

impl Copies {
    /// The hosts that have an intact copy of `value`.
    pub(super) fn hosts_of(&self, value: u64) -> impl Iterator<Item = usize> {
        let copies = self.intact.range((value, 0)..(value + 1, 0));
        copies.map(|it| it.1)
    }
}

impl Simulation {
    pub(super) fn volume_records(&self) -> Vec<VolumeRecord> {
        let records = records_with_prefix(&self.catalog, VOLUME_FOLDER);
        records.map(|it| decode(it.1).unwrap().0).collect()
    }

    /// Finds the intact copies, and returns the values that have lost one.
    fn update_copies(&mut self) -> BTreeSet<u64> {
        let records = self.volume_records();
        let mut intact = BTreeSet::new();
        for (number, host) in self.hosts.iter().enumerate() {
            let member = ShardMember {
                node: number as u8,
                disk: host.disk,
            };
            intact.extend(values_in_chunks(host).map(|it| (it, number)));
            for record in &records {
                let Some(replica) = record.replicas.iter().find(|it| it.member == member) else {
                    continue;
                };
                for image in record.images() {
                    let is_complete = match record.snapshots.iter().find(|it| it.image == image) {
                        Some(snapshot) => snapshot.holders.contains(&member),
                        None => image == record.head && replica.is_in_sync,
                    };
                    let copies = values_in_image(host, image).map(|it| (it, number));
                    intact
                        .extend(copies.filter(|it| is_complete || self.copies.intact.contains(it)));
                }
            }
        }

        let copies = &mut self.copies;
        intact.retain(|it| copies.wanted.contains(&it.0));
        let gone = copies.intact.difference(&intact).map(|it| it.0);
        let gone = gone.filter(|it| copies.wanted.contains(it)).collect();
        copies.intact = intact;
        gone
    }

    /// Must follow each fault that destroys data, and each change of the wanted values.
    pub(super) fn accept_copies(&mut self) {
        for value in self.update_copies() {
            self.copies.destroyed_at.insert(value, self.now);
        }
    }

    /// Must follow each `action` of `host` that may delete data.
    pub(super) fn check_copies(&mut self, host: usize, action: &str) {
        if self.copies.wanted.is_empty() {
            return;
        }
        for value in self.update_copies() {
            let destroyed_at = self.copies.destroyed_at.get(&value);
            let is_race = destroyed_at.is_some_and(|it| self.now < *it + CHECK_TO_DELETION);
            if self.copies.hosts_of(value).next().is_none() && !is_race {
                let why = format!("host {host} deletes the last copy of {value} in {action}");
                self.copies.violation.get_or_insert(why);
            }
        }
    }
}
