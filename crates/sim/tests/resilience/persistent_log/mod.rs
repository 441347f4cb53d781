//! What outlives a boot, on simulated disks.

mod damage;
mod durability;
mod failing;
mod rig;
