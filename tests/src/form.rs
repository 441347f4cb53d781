//! The short (default) and long forms of tests.
//!
//! Both forms try the test's subject; they differ in size. A test without a short form has `#[ignore]`.

pub use rayos_base::seeds::short_or_long;
use xtask::qemu::{Boot, UEFI_MIN_MIB};

/// The memory of a machine that has little left beside the kernel.
pub const TIGHT_MEMORY_MIB: u32 = 84;
const NO_CASES: &str = "the test has no cases; if it is only for the long run, give it #[ignore]";

/// Whether tests run their long form.
pub fn is_long_run() -> bool {
    short_or_long(false, true)
}

/// Returns `mib`, raised to `UEFI_MIN_MIB` for a UEFI boot.
pub fn boot_memory_mib(boot: Boot, mib: u32) -> u32 {
    match boot {
        Boot::Uefi => mib.max(UEFI_MIN_MIB),
        _ => mib,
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
