//! The short (default) and long forms of tests.
//!
//! Both forms try the test's subject; they differ in size. A test without a short form has `#[ignore]`.

use std::path::PathBuf;

pub use rayos_base::seeds::short_or_long;
use xtask::kernel::{BuildProfile, KERNEL_VARIABLE};
use xtask::qemu::{Boot, UEFI_MIN_MIB};

const NO_CASES: &str = "the test has no cases; if it is only for the long run, give it #[ignore]";

/// Whether tests run their long form.
pub fn is_long_run() -> bool {
    short_or_long(false, true)
}

/// Returns the memory of a machine that is as tight as one of `mib` is for the optimised kernel.
pub fn tight_memory_mib(mib: u32) -> u32 {
    /// How much larger the kernel of `cargo xtask run` is.
    const QUICK_SURPLUS_MIB: u32 = 20;
    let kernel = std::env::var_os(KERNEL_VARIABLE).map(PathBuf::from);
    if kernel == Some(BuildProfile::Quick.elf()) {
        mib + QUICK_SURPLUS_MIB
    } else {
        mib
    }
}

/// Like `tight_memory_mib`, for a boot by any path. With UEFI, the kernel is in memory twice.
pub fn tight_boot_memory_mib(boot: Boot, mib: u32) -> u32 {
    match boot {
        Boot::Uefi => tight_memory_mib(tight_memory_mib(mib.max(UEFI_MIN_MIB))),
        _ => tight_memory_mib(mib),
    }
}

/// Returns the cases for this run's form. Panics if there are none.
pub fn select_cases<T>(short: Vec<T>, long: impl FnOnce() -> Vec<T>) -> Vec<T> {
    let cases = if is_long_run() { long() } else { short };
    assert!(!cases.is_empty(), "{NO_CASES}");
    cases
}

/// Runs `check` on every case, then fails with the errors of all cases that did not pass. Panics if there are none.
pub fn check_each<T: std::fmt::Debug>(cases: &[T], check: impl Fn(&T) -> anyhow::Result<()>) {
    assert!(!cases.is_empty(), "{NO_CASES}");
    let failure = |case| Some(format!("{case:?}: {:#}\n", check(case).err()?));
    let failures: String = cases.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{failures}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "no cases")]
    fn selecting_no_case_fails() {
        select_cases::<u8>(Vec::new(), Vec::new);
    }

    #[test]
    #[should_panic(expected = "no cases")]
    fn checking_no_case_fails() {
        check_each::<u8>(&[], |_| Ok(()));
    }
}
