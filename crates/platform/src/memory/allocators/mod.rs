//! Allocation algorithms, without locks or page tables.
//!
//! They use nothing else of the kernel, so that `crates/allocators` can compare them with others on the host.

pub mod buddy;
pub mod fit;
pub mod region;
pub mod slab;
pub mod trace;

#[cfg(test)]
mod tests;
