//! Storage: disk queues, files, logs and volumes, and commands on disks.

pub mod commands;
pub mod errand;
mod errands;
mod floor;
mod home;
mod logs;
pub mod measure;
pub mod pool;
mod shelf;
mod turn;

pub use errand::{Errand, Wish};
pub use errands::{Errands, Served};
pub use floor::Storage;
pub use home::Home;
pub use logs::Logs;
pub use turn::ENTRY;
