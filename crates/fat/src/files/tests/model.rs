//! Runs random commands and compares the results with a simple model.

use super::super::FileAction;
use super::bench::{Bench, noise};
use super::checker::check;
use crate::FatType;
use rayos_base::prng::Prng;
use std::collections::BTreeMap;
use std::format;
use std::string::String;
use std::vec::Vec;

/// Generates a random name of any valid length. Some of the names have colliding short names.
fn name(prng: &mut Prng) -> String {
    let number = prng.below(12);
    match prng.below(6) {
        0 => format!("F{number}"),
        1 => format!("file number {number}.text"),
        2 => format!("same beginning {number}.txt"),
        3 => "long".repeat(number as usize + 1),
        4 => "ö".repeat(13 * (number as usize + 1)),
        _ => "n".repeat(189) + &format!("{number:06}"),
    }
}

struct Simulation {
    bench: Bench,
    model: BTreeMap<String, Vec<u8>>,
    prng: Prng,
    /// The number of commands that failed for lack of space.
    refused: usize,
}

impl Simulation {
    fn path(&mut self) -> String {
        let name = name(&mut self.prng);
        match self.prng.below(3) {
            0 => format!("dir/{name}"),
            1 => format!("dir/a directory in it/{name}"),
            _ => name,
        }
    }

    fn step(&mut self) {
        let path = self.path();
        match self.prng.below(12) {
            0..=3 => {
                let text = "t".repeat(self.prng.below(900) as usize);
                match self.bench.put(&path, &text) {
                    Ok(_) => drop(self.model.insert(path, text.into_bytes())),
                    Err(error) => self.on_refused(&error),
                }
            }
            4..=6 => {
                let text = "a".repeat(self.prng.below(1000) as usize);
                match self.bench.append(&path, &text) {
                    Ok(_) => self
                        .model
                        .entry(path)
                        .or_default()
                        .extend_from_slice(text.as_bytes()),
                    Err(error) => self.on_refused(&error),
                }
            }
            7 => {
                let bytes = noise(self.prng.below(150_000) as usize);
                match self.bench.receive(&path, &bytes) {
                    Ok(_) => drop(self.model.insert(path, bytes)),
                    Err(error) => self.on_refused(&error),
                }
            }
            _ => {
                let removed = self.bench.run(&path, FileAction::Remove);
                assert_eq!(
                    removed.is_ok(),
                    self.model.remove(&path).is_some(),
                    "{path}"
                );
            }
        }
    }

    fn on_refused(&mut self, error: &str) {
        assert!(error.contains("no space left"), "{error}");
        self.refused += 1;
    }

    fn compare(&mut self) {
        let free = self.bench.free();
        let contents = check(self.bench.volume()).expect("the volume keeps the rules");
        assert_eq!((contents.lost, contents.trailing), (0, 0));
        assert!(contents.tables_match);
        let files = contents.files.into_iter();
        let files: BTreeMap<_, _> = files.filter(|(path, _)| !path.ends_with('/')).collect();
        assert!(
            files == self.model,
            "{:?} {:?}",
            files.keys(),
            self.model.keys()
        );
        let region = self.bench.region;
        let info = self.hint();
        if self.prng.one_in(8) {
            self.bench.files.mount(region, &mut self.bench.rig);
            assert_eq!(self.bench.free(), free);
        }
        assert!(info.is_none_or(|info| info == free), "{info:?} {free}");
    }

    /// Reads the free cluster count from the FSInfo sector of a FAT32 volume.
    fn hint(&self) -> Option<u64> {
        let volume = self.bench.volume();
        let hint = u32::from_le_bytes(volume[512 + 488..512 + 492].try_into().unwrap());
        let is_fat32 = volume[22] == 0 && volume[23] == 0;
        is_fat32.then_some(hint.into())
    }
}

/// Returns how many commands failed for lack of space.
fn run(kind: FatType, seed: u64) -> usize {
    let mut simulation = Simulation {
        bench: Bench::new(kind),
        model: BTreeMap::new(),
        prng: Prng::new(seed),
        refused: 0,
    };
    for path in ["dir", "dir/a directory in it"] {
        simulation.bench.mkdir(path);
    }
    for step in 0..400 {
        simulation.step();
        if step % 5 == 0 {
            simulation.compare();
        }
    }
    simulation.compare();
    simulation.refused
}

#[test]
fn random_commands_match_the_model() {
    for kind in FatType::ALL {
        let refused: usize = (0..10).map(|seed| run(kind, seed)).sum();
        // The FAT16 volume is large enough never to fill up.
        assert_eq!(refused > 0, kind != FatType::Fat16, "{refused}");
    }
}
