//! No code: this crate only switches on features of the kernel's dependencies.
//!
//! Cargo resolves features for the packages that a command names. Without this crate, the lint, the simulator and the
//! tests would each compile the kernel again, for minutes. If that happens, compare `cargo tree -f '{p} {f}'` of the two
//! packages and add the difference to the manifest here.
