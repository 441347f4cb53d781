//! `invariant!`: an internal assertion that is never compiled out.

/// Panics if an internal invariant does not hold.
///
/// For kernel bugs only: bad input from a device, a peer or a user gets a typed error.
#[macro_export]
macro_rules! invariant {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            panic!("invariant broken: {}", format_args!($($message)+));
        }
    };
}
