//! Tests key-value operations, including power cuts during updates.

use super::super::*;
use super::Rig;
use crate::objects::{KeyOperation, KeyOutcome};
use rayos_base::prng::Prng;
use std::collections::BTreeMap;
use std::format;
use std::string::String;
use std::vec::Vec;

impl Rig {
    fn start(&mut self, key: &str, operation: KeyOperation, bytes: &[u8]) {
        let volume = self
            .volumes
            .volume_named(self.owner, "bag")
            .expect("it is there");
        let mut data = self.buffer();
        data.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        let key = VolumeKey::truncated(key);
        let data = Some(data);
        let started = self.volumes.start_object(volume, key, operation, data);
        assert!(started.is_ok());
    }

    fn object(
        &mut self,
        key: &str,
        operation: KeyOperation,
        bytes: &[u8],
    ) -> Result<(KeyOutcome, Vec<u8>), VolumeError> {
        self.start(key, operation, bytes);
        let (task, result) = self.run_until(|it| it.objects.completed.take());
        let data = task.data.expect("it comes back");
        let value = result.map(|value| (value, data.bytes()[..value.transferred].to_vec()));
        self.data.push(data);
        value
    }

    fn put(&mut self, key: &str, bytes: &[u8]) -> Result<(), VolumeError> {
        let operation = KeyOperation::put(bytes.len());
        self.object(key, operation, bytes).map(drop)
    }

    fn get(&mut self, key: &str) -> Result<Vec<u8>, VolumeError> {
        let (value, bytes) = self.object(key, KeyOperation::Get { offset: 0 }, &[])?;
        assert_eq!(value.bytes, bytes.len() as u64);
        Ok(bytes)
    }

    fn remove(&mut self, key: &str) -> Result<(), VolumeError> {
        self.object(key, KeyOperation::Remove, &[]).map(drop)
    }

    fn keys(&mut self) -> Vec<String> {
        self.start("", KeyOperation::List, &[]);
        let (task, result) = self.run_until(|it| it.objects.completed.take());
        result.expect("it can be listed");
        self.data.extend(task.data);
        let keys = task.listing.keys.iter();
        keys.map(|(key, _)| key.as_str().into()).collect()
    }
}

fn rig(blocks: u64) -> Rig {
    let mut rig = Rig::new(1, 1024, 1);
    assert_eq!(rig.create_as("bag", VolumeKind::Object, blocks), Ok(()));
    rig
}

#[test]
fn a_value_persists_until_removed_and_its_blocks_are_freed() {
    let mut rig = rig(600);
    rig.run_until_idle();
    let before = rig.volumes.pool.counts.used();
    assert_eq!(rig.get("a"), Err(VolumeError::NoObject));
    assert_eq!(rig.put("a/b", b"hello"), Ok(()));
    assert_eq!(rig.put("empty", b""), Ok(()));
    assert_eq!(rig.put("large", &[9; 100_000]), Ok(()));
    let mut rig = rig.cut();
    assert_eq!(rig.get("a/b"), Ok(b"hello".to_vec()));
    assert_eq!(rig.get("empty"), Ok(Vec::new()));
    assert_eq!(rig.get("large"), Ok([9; 100_000].to_vec()));
    assert_eq!(rig.keys(), ["a/b", "empty", "large"]);
    assert_eq!(rig.put("a/b", b"world"), Ok(()));
    assert_eq!(rig.get("a/b"), Ok(b"world".to_vec()));
    for key in ["a/b", "empty", "large"] {
        assert_eq!(rig.remove(key), Ok(()));
    }
    assert_eq!(rig.remove("a/b"), Err(VolumeError::NoObject));
    assert!(rig.keys().is_empty());
    rig.run_until_idle();
    // Only directory blocks (at most one per key) and their map pages remain allocated.
    assert!(rig.volumes.pool.counts.used() - before < 12);
}

#[test]
fn a_multipart_value_becomes_visible_with_its_last_part() {
    let mut rig = rig(600);
    assert_eq!(rig.put("film", b"old"), Ok(()));
    let part = [3; 64 << 10];
    for index in 0..5 {
        let operation = KeyOperation::Put {
            offset: index * part.len() as u64,
            bytes: part.len(),
            is_last: index == 4,
        };
        assert_eq!(rig.get("film"), Ok(b"old".to_vec()));
        assert_eq!(rig.object("film", operation, &part).map(drop), Ok(()));
    }
    let last = KeyOperation::Get {
        offset: 4 * part.len() as u64,
    };
    let (value, bytes) = rig.object("film", last, &[]).expect("it is there");
    assert_eq!((value.bytes, bytes), (5 * part.len() as u64, part.to_vec()));
}

#[test]
fn a_volume_with_keys_holds_no_more_than_its_size() {
    let mut rig = rig(40);
    assert_eq!(rig.put("a", &[1; 100_000]), Ok(()));
    assert_eq!(rig.put("b", &[1; 100_000]), Err(VolumeError::VolumeFull));
    assert_eq!(rig.keys(), ["a"]);
    assert_eq!(rig.remove("a"), Ok(()));
    assert_eq!(rig.put("b", &[1; 100_000]), Ok(()));
    let out = rig.read("bag", 0, 1);
    assert!(matches!(out, Err(VolumeError::WrongKind { .. })));
}

#[test]
fn after_a_power_cut_a_key_has_its_old_or_its_new_value() {
    let mut rig = rig(400);
    rig.run_until_idle();
    let mut prng = Prng::new(5);
    let mut known: BTreeMap<String, Vec<u8>> = BTreeMap::new();

    for round in 0..60 {
        let key = format!("key{}", prng.below(6));
        let value = std::vec![round as u8 + 1; 1 + prng.below(9_000) as usize];
        let is_removal = prng.one_in(4) && known.contains_key(&key);
        let operation = if is_removal {
            KeyOperation::Remove
        } else {
            KeyOperation::put(value.len())
        };
        rig.start(&key, operation, &value);
        rig.step();

        // Cut the power during or after the operation.
        let events = prng.below(60);
        let mut has_ended = false;
        for _ in 0..events {
            if let Some((running, result)) = rig.volumes.objects.completed.take() {
                assert!(result.is_ok());
                rig.data.extend(running.data);
                has_ended = true;
                break;
            }
            rig.run_event();
        }

        let mut now = known.clone();
        if is_removal {
            now.remove(&key);
        } else {
            now.insert(key.clone(), value);
        }

        rig = rig.cut();
        let keys = rig.keys();
        let mut found = BTreeMap::new();
        for key in keys {
            let value = rig.get(&key).expect("it is whole");
            found.insert(key, value);
        }
        assert!(
            found == now || (!has_ended && found == known),
            "round {round}"
        );
        known = found;
    }

    rig.run_until_idle();
    assert!(rig.volumes.pool.counts.underflows() == 0);
}

/// Puts one-block values until a put fails.
fn fill_up(rig: &mut Rig) -> (u64, VolumeError) {
    for number in 0.. {
        if let Err(error) = rig.put(&format!("key{number}"), &[1; BLOCK_BYTES]) {
            return (number, error);
        }
    }
    unreachable!()
}

#[test]
fn a_full_volume_reuses_the_space_of_removed_keys() {
    let mut rig = rig(20);
    let (first, error) = fill_up(&mut rig);
    assert_eq!(error, VolumeError::VolumeFull);
    for _ in 0..3 {
        // A rejected put leaves no blocks allocated.
        let refused = rig.put("large", &[1; 30_000]);
        assert_eq!(refused, Err(VolumeError::VolumeFull));
    }
    for number in 0..first {
        let key = format!("key{number}");
        assert_eq!(rig.remove(&key), Ok(()));
    }
    assert!(rig.keys().is_empty());
    let (second, _) = fill_up(&mut rig);
    assert!(second + 2 >= first && second > 0, "{first} and {second}");
}

#[test]
fn a_key_can_be_removed_from_a_full_pool() {
    let mut rig = Rig::new(1, 256, 1);
    assert_eq!(rig.create_as("bag", VolumeKind::Object, 1024), Ok(()));
    let (first, error) = fill_up(&mut rig);
    assert_eq!(error, VolumeError::NoSpace);
    assert!(first > 20);
    // Another volume takes all remaining space.
    assert_eq!(rig.create("db", 1000), Ok(()));
    let taken = rig.fill_pool();
    for number in 0..first {
        let key = format!("key{number}");
        assert_eq!(rig.remove(&key), Ok(()), "{key}");
    }
    let (second, _) = fill_up(&mut rig);
    assert!(second + taken + 10 > first, "{first} and {second}");
}

#[test]
fn a_put_during_a_restore_does_not_resurrect_other_keys() {
    for events in 0..40 {
        let mut rig = rig(400);
        assert_eq!(rig.snapshot("bag", "empty"), Ok(()));
        let bucket = crate::directory::first_bucket("a");
        let near = (0..).map(|number| format!("b{number}"));
        let mut near = near.filter(|key| crate::directory::first_bucket(key) == bucket);
        let other = near.next().expect("there are many keys");
        assert_eq!(rig.put(&other, b"old"), Ok(()));
        let operation = KeyOperation::put(3);
        rig.start("a", operation, b"new");
        for _ in 0..events {
            rig.run_event();
        }
        assert_eq!(rig.restore("bag", "empty"), Ok(()));
        rig.run_until_idle();
        assert!(rig.volumes.objects.completed.take().is_some());
        assert!(rig.keys().is_empty(), "after {events}");
    }
}

#[test]
fn removing_a_key_frees_the_parts_of_an_abandoned_put() {
    for has_value in [false, true] {
        let mut rig = rig(40);
        if has_value {
            assert_eq!(rig.put("a", b"old"), Ok(()));
        }
        let part = [1; 24 * BLOCK_BYTES];
        let operation = KeyOperation::Put {
            offset: 0,
            bytes: part.len(),
            is_last: false,
        };
        assert_eq!(rig.object("a", operation, &part).map(drop), Ok(()));
        assert_eq!(rig.remove("a"), Ok(()));
        assert_eq!(rig.put("b", &part), Ok(()));
    }
}
