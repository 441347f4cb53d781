//! The persistent log on simulated disks.

mod damage;
mod durability;
mod failing;
mod rig;
