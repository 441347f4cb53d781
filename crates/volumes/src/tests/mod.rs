//! Tests of the volumes as a whole.

mod audit;
mod concurrency;
mod consoles;
mod disk;
mod fuzz;
mod guarantees;
mod keys;
mod limits;
mod model;
mod power_cuts;
mod rig;
mod rows;
mod scrubbing;

fn name(text: &str) -> crate::VolumeName {
    crate::VolumeName::truncated(text)
}
