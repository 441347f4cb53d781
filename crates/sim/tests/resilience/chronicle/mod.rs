//! What outlives a boot, on simulated disks.

mod damage;
mod desk;
mod failing;
mod kept;
