//! Whole kernels on simulated machines.

pub mod attacks;
pub mod boot;
pub mod chaos;
pub mod clock;
pub mod dhcp;
mod disk;
pub mod drill;
mod frames;
mod heap;
pub mod hostile;
pub mod life;
mod machine;
mod offload;
pub mod operations;
pub mod packing;
pub mod peer;
pub mod programs;
mod real_time;
pub mod s3;
pub mod scenario;
pub mod schedulers;
mod screen;
pub mod segment;
mod tpm;
pub mod transactions;
mod wire;
mod world;

pub use disk::{DiskFaults, DiskMode, DiskModel, DiskSettings, ModelKind, SimDisk};
pub use heap::Heap;
pub use machine::{Settings, SimMachine};
pub use rayos_testkit::{framed, history};
pub use screen::TextScreen;
pub use tpm::{SimTpm, TpmSettings};
pub use wire::Wire;
pub use world::Host;
pub use world::{InjectedPanic, World};
