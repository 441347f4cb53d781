//! Allocation algorithms, without locks or page tables.
//!
//! They do not depend on the rest of the kernel, so `crates/allocators` can compare them with other allocators on the
//! host.

pub mod buddy;
pub mod fit;
pub mod region;
pub mod slab;
pub mod trace;

#[cfg(test)]
mod tests;
