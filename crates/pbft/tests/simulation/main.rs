//! Ledgers of `Bft` members of which some lie, from one seed.
//!
//! `docs/notary.md` says what is checked and how to repeat a run.

mod bugs;
mod checks;
mod flood;
mod keys;
mod mutations;
mod owners;
mod runs;
mod world;
