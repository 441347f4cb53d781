//! Exact sums of decimal numbers, so that `INCRBYFLOAT` does not drift.

use alloc::vec::Vec;

/// The maximum number of digits after the decimal point. Redis uses the same limit.
const FRACTION_DIGITS: usize = 17;
/// The maximum number of digits before the decimal point, chosen so that a sum fits in an `i128`.
const WHOLE_DIGITS: usize = 20;

/// Adds two decimal numbers. Returns `None` if either has an exponent or too many digits.
pub(crate) fn sum(one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    let sum = parse(one)? + parse(other)?;
    let scale = 10_i128.pow(FRACTION_DIGITS as u32);
    let whole = sum.abs() / scale;
    let fraction = sum.abs() % scale;
    let sign = if sum < 0 { "-" } else { "" };
    let mut text = alloc::format!("{sign}{whole}.{fraction:0FRACTION_DIGITS$}").into_bytes();
    let end = text.iter().rposition(|&byte| byte != b'0')?;
    text.truncate(if text[end] == b'.' { end } else { end + 1 });
    Some(text)
}

fn parse(text: &[u8]) -> Option<i128> {
    let (sign, digits) = match text {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] => (1, digits),
        digits => (1, digits),
    };
    let point = digits.iter().position(|&byte| byte == b'.');
    let (whole, fraction) = digits.split_at(point.unwrap_or(digits.len()));
    let fraction = fraction.strip_prefix(b".").unwrap_or_default();
    if whole.len() > WHOLE_DIGITS
        || fraction.len() > FRACTION_DIGITS
        || digits.len() < 1 + point.map_or(0, |_| 1)
    {
        return None;
    }
    let zeros = core::iter::repeat_n(&b'0', FRACTION_DIGITS - fraction.len());
    whole
        .iter()
        .chain(fraction)
        .chain(zeros)
        .try_fold(0, |sum, &byte| {
            byte.is_ascii_digit()
                .then(|| sum * 10 + sign * i128::from(byte - b'0'))
        })
}
