//! Scalars without quotes, as Docker's client reads them.
//!
//! The client's YAML parser gives such a scalar a type, and the client prints the typed value again as Go does. So the
//! variable `UMASK: 022` reaches the container as `18`.

use alloc::format;
use alloc::string::{String, ToString};
use core::ops::Range;

/// No number, boolean or time that is worth reading is longer.
const BYTES_MAX: usize = 64;
/// Go prints a float without an exponent if its decimal exponent is in this range.
const POSITIONAL_EXPONENTS: Range<i32> = -4..6;

/// Returns the text that Go prints for the scalar, or `None` if the scalar is a string.
pub(crate) fn respell(text: &str) -> Option<String> {
    if matches!(text, "True" | "TRUE" | "False" | "FALSE") {
        return Some(text.to_ascii_lowercase());
    }
    let may_be_number = text.starts_with(|it: char| it.is_ascii_digit() || "+-.".contains(it));
    if !may_be_number || text.len() > BYTES_MAX {
        return None;
    }

    let number = text.replace('_', "");
    time(text)
        .or_else(|| integer(&number))
        .or_else(|| float(&number))
}

/// Reads a date, or a time in UTC with whole seconds.
fn time(text: &str) -> Option<String> {
    let shape = text.replace(|it: char| it.is_ascii_digit(), "0");
    let clock = match &*shape {
        "0000-00-00" => "00:00:00",
        "0000-00-00T00:00:00Z" | "0000-00-00 00:00:00" => &text[11..19],
        _ => return None,
    };
    let is_date = ("01"..="12").contains(&&text[5..7]) && ("01"..="31").contains(&&text[8..10]);
    is_date.then(|| format!("{} {clock} +0000 UTC", &text[..10]))
}

fn integer(text: &str) -> Option<String> {
    let unsigned = text.trim_prefix(['+', '-']);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => (8, unsigned),
        _ => (10, unsigned),
    };
    if digits.starts_with('+') {
        return None;
    }

    let magnitude = u64::from_str_radix(digits, radix).ok()?;
    let sign = if text.starts_with('-') { "-" } else { "" };
    Some(format!("{sign}{magnitude}"))
}

fn float(text: &str) -> Option<String> {
    let number = text.parse::<f64>().ok().filter(|it| it.is_finite())?;
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    let exponent: i32 = exponent.parse().ok()?;
    if POSITIONAL_EXPONENTS.contains(&exponent) {
        return Some(number.to_string());
    }
    Some(format!("{mantissa}e{exponent:+03}"))
}
