//! `invariant!`: an internal assertion that is never compiled out.

/// Panics if an internal invariant does not hold.
///
/// For kernel bugs only: bad input from a device, a peer or a user gets a typed error.
///
/// `invariant!(some option, "why")` and `invariant!(ok result, "why")` evaluate to the contained value.
#[macro_export]
macro_rules! invariant {
    (some $option:expr, $message:literal) => {
        match $option {
            Some(value) => value,
            None => panic!(concat!("invariant broken: ", $message)),
        }
    };
    (ok $result:expr, $message:literal) => {
        $crate::invariant!(some $result.ok(), $message)
    };
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            panic!("invariant broken: {}", format_args!($($message)+));
        }
    };
}
