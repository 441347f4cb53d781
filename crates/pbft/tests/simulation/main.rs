//! Seeded simulation of `Bft` ledgers with Byzantine members.
//!
//! `docs/design/notary.md` says what is checked and how to repeat a run.

mod bugs;
mod checks;
mod flood;
mod keys;
mod mutations;
mod owners;
mod runs;
mod world;
