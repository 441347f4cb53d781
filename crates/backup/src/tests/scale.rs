//! What a large volume costs. Each tiny chunk stands for 256 KiB.
//!
//! The index and the listings have their real sizes. The user's data is counted as if its blocks had 4 KiB.

use super::*;
use crate::index::CHUNK_BLOCKS;

const REAL_BLOCK_BYTES: u64 = 4096;
const KEEP: usize = 30;
const STEPS: [&str; 5] = [
    "first backup",
    "a night's change",
    "no change",
    "prune",
    "restore",
];

#[derive(Clone, Copy)]
struct Cost {
    requests: u64,
    bytes: u64,
    peak_bytes: usize,
}

impl From<Traffic> for Cost {
    fn from(traffic: Traffic) -> Self {
        let missing_bytes = traffic.data_bytes * (REAL_BLOCK_BYTES / BLOCK_BYTES as u64 - 1);
        Self {
            requests: traffic.requests,
            bytes: traffic.sent_bytes + traffic.received_bytes + missing_bytes,
            peak_bytes: traffic.peak_bytes,
        }
    }
}

/// Half of a night's change is new photos. The other half is pages of 8 KiB all over a database of eight times its size.
fn change(image: &mut Image, changed_chunks: u64, night: u64) {
    let prng = &mut Prng::new(night);
    let changed_blocks = changed_chunks * CHUNK_BLOCKS;
    image.filled += changed_blocks / 2;
    for group in 0..changed_blocks / 4 {
        let first = 32 * group + 2 * prng.below(16);
        for block in first..first + 2 {
            image
                .changes
                .insert(block, Some(prng.below(1 << 16) as u16 | 1));
        }
    }
}

/// Returns the costs of `STEPS`.
fn costs(chunks: u64, changed_chunks: u64) -> [Cost; 5] {
    let mut volume = Volume::filled(chunks * CHUNK_BLOCKS);
    let first = volume.measure_backup(KEEP);
    change(&mut volume.current, changed_chunks, 1);
    let night = volume.measure_backup(KEEP);

    // The unchanged night is the dearest of a month, so it includes reading all manifests and each part of the listing.
    let nights = (0..KEEP).map(|_| volume.measure_backup(KEEP));
    let unchanged = nights.max_by_key(|it| Cost::from(*it).bytes).unwrap();

    volume.current.changes.clear();
    change(&mut volume.current, changed_chunks, 2);
    let number = volume.back_up(KEEP).unwrap();
    let pack_count = volume.memory.packs().len();
    let prune = || assert_eq!(volume.memory.prune(1, &[]), Ok(KEEP - 1));
    let prune = volume.memory.measure(prune);
    assert!(volume.memory.packs().len() < pack_count);

    let restore = volume.memory.measure(|| volume.assert_restorable(number));
    [first, night, unchanged, prune, restore].map(Cost::from)
}

/// Checks that no cost grows faster than the data, and returns the costs for `chunks`.
fn compare_with_a_tenth(chunks: u64, changed_chunks: u64) -> [Cost; 5] {
    let sizes = [chunks / 10, chunks];
    let [small, large] = sizes.map(|it| costs(it, changed_chunks));
    for (index, step) in STEPS.iter().enumerate() {
        for (chunks, cost) in sizes.iter().zip([small[index], large[index]]) {
            let megabytes = [cost.bytes, cost.peak_bytes as u64].map(|it| it as f64 / 1e6);
            println!(
                "{step}, {chunks} chunks: {} requests, {:.1} MB moved, {:.1} MB of memory",
                cost.requests, megabytes[0], megabytes[1]
            );
        }
        let [small, large] = [small[index], large[index]];
        assert!(large.requests <= small.requests * 21 / 2, "{step}");
        assert!(large.bytes <= small.bytes * 21 / 2, "{step}");
    }

    // The cost of a night follows the change, and not the volume.
    assert!(large[1].bytes < small[1].bytes * 3 / 2);
    large
}

#[test]
fn no_cost_grows_faster_than_the_data() {
    let [first, _, unchanged, ..] = compare_with_a_tenth(10_000, 40);
    assert!(unchanged.bytes < first.bytes / 5000);
}

#[test]
#[ignore = "it encrypts and decrypts four million chunks"]
fn an_unchanged_night_of_a_terabyte_moves_under_fifty_megabytes() {
    let costs = compare_with_a_tenth(4_000_000, 4000);
    assert!(costs[2].bytes < 50_000_000);
    assert!(costs.iter().all(|it| it.peak_bytes < 32_000_000));
}
