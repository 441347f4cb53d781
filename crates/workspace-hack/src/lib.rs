//! No code: this crate only switches on features of the kernel's dependencies.
//!
//! Cargo resolves features only for the packages that a command names. Without this crate, the simulator and each
//! selection of tests would spend minutes on their own build of the kernel. The test
//! `all_selections_share_one_build_of_the_kernel` names the dependencies whose features this crate's manifest lacks.
