//! Compares volumes with a naive model.

use super::super::*;
use super::Rig;
use super::audit::audit;
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

const VOLUME_BLOCKS: u64 = 70_000;
/// Block numbers near the boundaries of leaves and interior pages.
const BOUNDARIES: [u64; 5] = [0, 240, 500, 63_490, 69_960];

/// Runs random operations on a rig, and records the states allowed after a power cut.
pub(crate) struct Model {
    pub prng: Prng,
    tag: u64,
    names: u64,
}

impl Model {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            prng: Prng::new(seed),
            tag: 0,
            names: 0,
        }
    }

    fn pick(&mut self, names: Vec<String>) -> Option<String> {
        let at = self.prng.below(names.len() as u64) as usize;
        names.into_iter().nth(at)
    }

    fn volume(&mut self, rig: &Rig) -> Option<String> {
        self.pick(rig.latest_state().volumes.keys().cloned().collect())
    }

    fn snapshot(&mut self, rig: &Rig) -> Option<String> {
        self.pick(rig.latest_state().snapshots.keys().cloned().collect())
    }

    fn name(&mut self, kind: &str) -> VolumeName {
        self.names += 1;
        VolumeName::truncated(&format!("{kind}{}", self.names))
    }

    fn pick_block(&mut self) -> u64 {
        BOUNDARIES[self.prng.below(BOUNDARIES.len() as u64) as usize] + self.prng.below(20)
    }

    /// Runs one random operation.
    pub(crate) fn run_operation(&mut self, rig: &mut Rig) {
        match self.prng.below(24) {
            0 if rig.latest_state().volumes.len() < 4 => self.create(rig),
            0..=8 => self.write(rig),
            9..=11 => self.read(rig),
            12..=13 => self.discard(rig),
            14..=15 => self.flush(rig),
            16..=17 if rig.latest_state().snapshots.len() < 6 => self.take_snapshot(rig),
            18 if rig.latest_state().volumes.len() < 4 => self.clone_snapshot(rig),
            19 => self.restore(rig),
            20..=22 => self.delete(rig),
            _ => rig.run_until_idle(),
        }
    }

    fn create(&mut self, rig: &mut Rig) {
        let name = self.name("v");
        rig.push_state(|all| drop(all.volumes.insert(name.to_string(), Default::default())));
        assert_eq!(rig.create(&name, VOLUME_BLOCKS), Ok(()));
        rig.mark_durable();
    }

    fn write(&mut self, rig: &mut Rig) {
        let Some(volume) = self.volume(rig) else {
            return;
        };
        let first = self.pick_block();
        let count = 1 + self.prng.below(12);
        let tags: Vec<u64> = (0..count).map(|at| self.tag + at + 1).collect();
        self.tag += count;
        rig.push_state(|all| {
            let contents = all.volumes.get_mut(&volume).expect("it is there");
            contents.extend((first..).zip(tags.iter().copied()));
        });
        let is_synced = self.prng.one_in(4);
        match rig.write(&volume, first, &tags, is_synced) {
            Ok(()) if is_synced => rig.mark_durable(),
            Ok(()) => {}
            Err(VolumeError::NoSpace) => rig.pop_state(),
            Err(error) => panic!("{error}"),
        }
    }

    fn read(&mut self, rig: &mut Rig) {
        let Some(volume) = self.volume(rig) else {
            return;
        };
        let first = self.pick_block();
        let count = 1 + self.prng.below(30);
        let count = count.min(VOLUME_BLOCKS - first);
        let contents = &rig.latest_state().volumes[&volume];
        let of = |block| contents.get(&block).copied().unwrap_or(0);
        let expected: Vec<u64> = (first..first + count).map(of).collect();
        assert_eq!(rig.read(&volume, first, count), Ok(expected));
    }

    fn discard(&mut self, rig: &mut Rig) {
        let Some(volume) = self.volume(rig) else {
            return;
        };
        // Stay within one leaf, because larger discards are not atomic.
        let first = self.pick_block();
        let end = (first / 252 + 1) * 252;
        let count = (1 + self.prng.below(40))
            .min(end - first)
            .min(VOLUME_BLOCKS - first);
        rig.push_state(|all| {
            let contents = all.volumes.get_mut(&volume).expect("it is there");
            contents.retain(|block, _| !(first..first + count).contains(block));
        });
        let discard = VolumeOperation::Discard;
        assert_eq!(rig.execute(&volume, discard, first, count), Ok(()));
    }

    fn flush(&mut self, rig: &mut Rig) {
        let Some(volume) = self.volume(rig) else {
            return;
        };
        assert_eq!(rig.flush(&volume), Ok(()));
        rig.mark_durable();
    }

    fn take_snapshot(&mut self, rig: &mut Rig) {
        let Some(volume) = self.volume(rig) else {
            return;
        };
        let name = self.name("s");
        let copy = rig.latest_state().volumes[&volume].clone();
        rig.push_state(|all| drop(all.snapshots.insert(name.to_string(), copy)));
        assert_eq!(rig.snapshot(&volume, &name), Ok(()));
        rig.mark_durable();
    }

    fn clone_snapshot(&mut self, rig: &mut Rig) {
        let Some(snapshot) = self.snapshot(rig) else {
            return;
        };
        let name = self.name("v");
        let copy = rig.latest_state().snapshots[&snapshot].clone();
        rig.push_state(|all| drop(all.volumes.insert(name.to_string(), copy)));
        assert_eq!(rig.clone_snapshot(&snapshot, &name), Ok(()));
        rig.mark_durable();
    }

    fn restore(&mut self, rig: &mut Rig) {
        let (Some(volume), Some(snapshot)) = (self.volume(rig), self.snapshot(rig)) else {
            return;
        };
        let copy = rig.latest_state().snapshots[&snapshot].clone();
        rig.push_state(|all| drop(all.volumes.insert(volume.clone(), copy)));
        match rig.restore(&volume, &snapshot) {
            Ok(()) => rig.mark_durable(),
            Err(error) => {
                assert_eq!(error, VolumeError::ForeignSnapshot);
                rig.pop_state();
            }
        }
    }

    fn delete(&mut self, rig: &mut Rig) {
        let found = if self.prng.one_in(3) {
            self.volume(rig)
        } else {
            self.snapshot(rig)
        };
        let Some(name) = found else { return };
        rig.push_state(|all| {
            all.volumes.remove(&name);
            all.snapshots.remove(&name);
        });
        assert_eq!(rig.delete(&name), Ok(()));
        rig.mark_durable();
    }
}

#[test]
fn a_random_workload_with_power_cuts_and_remounts_matches_the_model_for_any_seed() {
    for seed in seeds(0..40) {
        // A small pool is full now and then.
        let mut rig = Rig::new(seed, if seed % 3 == 0 { 330 } else { 1024 }, 1);
        rig.disks.transfer_bytes_max = if seed % 2 == 0 { 1 << 20 } else { 16 << 10 };
        let mut model = Model::new(seed);

        for _ in 0..12 {
            for _ in 0..25 {
                model.run_operation(&mut rig);
            }

            match model.prng.below(3) {
                0 => rig.run_until_idle(),
                1 => {
                    for _ in 0..model.prng.below(12) {
                        rig.run_event();
                    }
                    rig = rig.cut();
                }
                _ => {
                    rig.volumes.unmount();
                    rig.run_until_idle();
                    assert!(!rig.volumes.is_mounted());
                    rig.mark_durable();
                    rig.mount();
                }
            }

            assert_eq!(rig.volumes.view().rebuilds, 0);
            let found = audit(&rig, 0);
            rig.check(&found);
            rig.allowed_states = [found].into();
        }
    }
}
