//! No code: this crate only switches on features of the kernel's dependencies.
//!
//! Cargo resolves features only for the packages that a command names. Without this crate, the lint, the simulator and
//! the tests would each spend minutes recompiling the kernel. If two packages still cause a rebuild, compare their
//! `cargo tree -f '{p} {f}'` output and add the differing features to this crate's manifest.
