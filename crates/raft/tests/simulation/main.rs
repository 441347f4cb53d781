//! Deterministic simulation of Raft clusters.
//!
//! Disks, clocks and networks are simulated from one seed. `docs/design/raft.md` says what is checked and how to repeat
//! a run.

mod bugs;
mod checks;
mod clients;
mod commands;
mod disk;
mod faults;
mod lab;
mod node;
mod runs;
mod scenarios;
mod words;
mod world;
