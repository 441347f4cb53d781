//! Tests of other systems' entries: arbitrary names that may span sectors.

use super::bench::{Bench, FIRST};
use std::vec::Vec;

const SLOT: usize = 32;
const UNITS_AT: [usize; 13] = [1, 3, 5, 7, 9, 14, 16, 18, 20, 22, 24, 28, 30];

/// Encodes the long name slots in reverse order, followed by the short entry.
fn slots(name: &str, short: &[u8; 11], first: u32, size: usize) -> Vec<[u8; SLOT]> {
    let sum = |sum: u8, byte: &u8| sum.rotate_right(1).wrapping_add(*byte);
    let checksum = short.iter().fold(0, sum);

    let mut units: Vec<u16> = name.encode_utf16().collect();
    if !units.len().is_multiple_of(13) {
        units.push(0);
    }
    let parts = units.len().div_ceil(13);
    units.resize(parts * 13, 0xffff);

    let mut slots: Vec<_> = units
        .chunks(13)
        .zip(1..)
        .map(|(units, number)| {
            let mut slot = [0; SLOT];
            slot[0] = number
                | if usize::from(number) == parts {
                    0x40
                } else {
                    0
                };
            slot[11] = 0x0f;
            slot[13] = checksum;
            for (at, unit) in UNITS_AT.iter().zip(units) {
                slot[*at..at + 2].copy_from_slice(&unit.to_le_bytes());
            }
            slot
        })
        .collect();
    slots.reverse();

    let mut slot = [0; SLOT];
    slot[..11].copy_from_slice(short);
    slot[11] = 0x20;
    slot[20..22].copy_from_slice(&((first >> 16) as u16).to_le_bytes());
    slot[26..28].copy_from_slice(&(first as u16).to_le_bytes());
    slot[28..].copy_from_slice(&(size as u32).to_le_bytes());
    slots.push(slot);
    slots
}

/// Adds a file with the given long and short names to a FAT16 root directory.
pub(crate) fn add_file(bench: &mut Bench, name: &str, short: &[u8; 11], contents: &[u8]) {
    bench.receive("TAKEN", contents).unwrap();
    let taken = super::errors::slot(bench, b"TAKEN      ");
    let first = u32::from(u16::from_le_bytes([taken[26], taken[27]]));
    // Delete the entry; the new one takes over its clusters.
    taken[0] = 0xe5;
    let tables = 2 * usize::from(bench.volume()[22]);
    let root = (FIRST as usize + 1 + tables) * 512;
    let (directory, _) = bench.rig.disks[0][root..].as_chunks_mut::<SLOT>();
    let end = directory.iter().position(|slot| slot[0] == 0).unwrap();
    let slots = slots(name, short, first, contents.len());
    directory[end..end + slots.len()].copy_from_slice(&slots);
    bench.remount();
}
