//! Cuts the power at every point of a random workload.

use super::Rig;
use super::audit::audit;
use super::model::Model;
use crate::VolumeOperation;
use rayos_base::buffer::Buffer;
use rayos_base::prng::Prng;
use rayos_base::seeds::{chosen_seed, seeds};
use std::vec::Vec;

/// Simulates power cuts on copies of a rig.
pub(crate) struct PowerCutter {
    spare: Vec<Buffer>,
    prng: Prng,
    cuts: u64,
    may_rebuild: bool,
}

impl PowerCutter {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            spare: Vec::new(),
            prng: Prng::new(seed),
            cuts: 0,
            may_rebuild: false,
        }
    }

    /// Like `new`, for a pool whose space map is damaged or is being replaced.
    pub(crate) fn tolerating_rebuilds(seed: u64) -> Self {
        Self {
            may_rebuild: true,
            ..Self::new(seed)
        }
    }

    /// Checks the state that would be recovered after a power cut now.
    pub(crate) fn cut(&mut self, rig: &Rig) {
        let images = rig.disks.after_cut(&mut self.prng);
        let mut journal = rig.journal.clone();
        journal.cut(&mut self.prng);
        let spare = core::mem::take(&mut self.spare);
        let mut after = Rig::with(images, journal, self.prng.clone(), spare);
        after.mount();
        if self.may_rebuild {
            // This finds damage that the mount had no reason to read.
            assert_eq!(after.volumes.scrub.start(&after.volumes.pool), Ok(()));
            after.run_until_idle();
        } else {
            assert_eq!(
                after.volumes.view().rebuilds,
                0,
                "the space map was damaged"
            );
        }
        rig.check(&audit(&after, 0));
        self.spare = after.into_memory();
        self.cuts += 1;
        self.prng.next_u64();
    }
}

fn run_with_cuts(seed: u64, operations: usize) -> u64 {
    let mut rig = Rig::new(seed, 400, 1);
    rig.cutter = Some(PowerCutter::new(!seed));
    let mut model = Model::new(seed);
    for _ in 0..operations {
        model.run_operation(&mut rig);
    }
    rig.cutter.map_or(0, |cutter| cutter.cuts)
}

#[test]
fn a_power_cut_neither_loses_acknowledged_data_nor_invents_data_for_any_seed() {
    let cuts: u64 = seeds(100..103).map(|seed| run_with_cuts(seed, 150)).sum();
    assert!(cuts > 500 || chosen_seed().is_some(), "only {cuts} moments");
}

/// Writes a block, and adds the result to the allowed states.
fn write(rig: &mut Rig, block: u64, tag: u64) -> bool {
    rig.push_state(|all| {
        let contents = all.volumes.get_mut("db").expect("it is there");
        contents.insert(block, tag);
    });
    let is_written = rig.write("db", block, &[tag], false).is_ok();
    if !is_written {
        rig.pop_state();
    }
    is_written
}

#[test]
fn replaced_blocks_are_not_reused_before_the_commit_is_durable() {
    let mut rig = Rig::with_db(1, 256, 1000);
    rig.push_state(|all| drop(all.volumes.insert("db".into(), Default::default())));
    let mut blocks = 0;
    while write(&mut rig, blocks, blocks + 1) {
        blocks += 1;
    }
    let discard = VolumeOperation::Discard;
    assert_eq!(rig.execute("db", discard, 0, 8), Ok(()));
    assert_eq!(rig.flush("db"), Ok(()));
    rig.push_state(|all| {
        let contents = all.volumes.get_mut("db").expect("it is there");
        contents.retain(|block, _| *block >= 8);
    });
    rig.mark_durable();
    // From here on, only replaced blocks provide free space.
    rig.cutter = Some(PowerCutter::new(2));
    for round in 1..120 {
        let block = 8 + round * 37 % (blocks - 8);
        write(&mut rig, block, round * 1000 + block);
    }
    assert!(rig.cutter.is_some_and(|cutter| cutter.cuts > 100));
}
