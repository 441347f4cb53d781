//! Conversions between numbers and text.

use crate::{Lua, Result, Str, Value};
use alloc::{format, vec::Vec};

/// The fuel for printing one float.
pub const FLOAT_TEXT_FUEL: usize = 200;

/// C's `isspace`.
pub(crate) fn is_space(c: char) -> bool {
    matches!(c, ' ' | '\t'..='\r')
}

/// Parses a decimal number or a hexadecimal integer, as `tonumber` does.
pub fn parse_number(text: &[u8]) -> Option<Value> {
    let text = str::from_utf8(text).ok()?.trim_matches(is_space);
    let is_negative = text.starts_with('-');
    if let Ok(n) = text.parse::<i64>()
        && (n != 0 || !is_negative)
    {
        return Some(n.into());
    }
    let x = match text.trim_prefix(['-', '+']).as_bytes() {
        [b'0', b'x' | b'X', digits @ ..] if !digits.is_empty() => {
            let mut head = 0u128;
            let mut scale = 0i32;
            for &digit in digits {
                let digit = char::from(digit).to_digit(16)?;
                match head.checked_mul(16) {
                    Some(shifted) => head = shifted + u128::from(digit),
                    None => scale = scale.saturating_add(4),
                }
            }
            let x = libm::scalbn(head as f64, scale);
            if is_negative { -x } else { x }
        }
        _ => text.parse().ok()?,
    };
    Some(x.into())
}

/// Appends `x` as C's `%.{precision}g` does.
pub fn write_general(out: &mut Vec<u8>, x: f64, precision: usize) {
    fn trim(digits: &str) -> &str {
        if digits.contains('.') {
            digits.trim_end_matches('0').trim_end_matches('.')
        } else {
            digits
        }
    }
    let decimals = precision.saturating_sub(1);
    let scientific = format!("{x:.decimals$e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return out.extend(scientific.to_ascii_lowercase().bytes());
    };
    let exponent: isize = exponent.parse().unwrap_or(0);
    match decimals.checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => out.extend(trim(&format!("{x:.decimals$}")).bytes()),
        _ => out.extend(format!("{}e{exponent:+03}", trim(mantissa)).bytes()),
    }
}

impl Lua {
    /// Converts a number or a numeric string to a number.
    pub fn to_number(&mut self, value: Value) -> Result<Option<Value>> {
        match value {
            Value::Int(_) | Value::Float(_) => Ok(Some(value)),
            Value::Str(text) => {
                let size = self.bytes(text).len();
                self.charge(8 + size)?;
                let number = parse_number(self.bytes(text));
                if size > 19 && number.is_some() {
                    // Rounding this many digits can take arbitrary precision.
                    self.charge(10 * FLOAT_TEXT_FUEL)?;
                }
                Ok(number)
            }
            _ => Ok(None),
        }
    }

    /// Converts a string or a number to a string.
    pub fn to_str(&mut self, value: Value) -> Result<Option<Str>> {
        if let Value::Str(text) = value {
            return Ok(Some(text));
        }
        let mut text = Vec::new();
        if let Value::Int(n) = value
            && n.unsigned_abs() < 10u64.pow(14)
        {
            self.charge(16)?;
            text = format!("{n}").into_bytes();
        } else if let Some(x) = value.as_f64() {
            self.charge(FLOAT_TEXT_FUEL)?;
            write_general(&mut text, x, 14);
        } else {
            return Ok(None);
        }
        self.new_str(&text).map(Some)
    }
}
