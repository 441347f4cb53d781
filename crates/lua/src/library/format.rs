//! `string.format`: the conversions of C's `printf` (C99, 7.19.6.1), and `%q`.

use alloc::{format, string::String, vec::Vec};

use crate::{Args, FLOAT_TEXT_FUEL, Lua, Result};

/// Widths and precisions have at most two digits.
const WIDTH_MAX: usize = 99;

struct Spec<'a> {
    flags: &'a [u8],
    width: usize,
    precision: Option<usize>,
    conversion: u8,
}

pub(super) async fn format(lua: &mut Lua, args: Args) -> Result<usize> {
    let template = lua.check_bytes(args, 1)?;
    let mut rest = &*template;
    let mut out = Vec::new();
    let mut n = 1;
    loop {
        let text;
        (text, rest) = lua.scan(rest, |byte| byte == b'%').await?;
        lua.write(&mut out, text)?;
        if rest.split_off_first().is_none() {
            return lua.ret_bytes(&out);
        } else if let [b'%', tail @ ..] = rest {
            rest = tail;
            lua.write(&mut out, b"%")?;
            continue;
        }
        n += 1;
        if n > args.len() {
            return Err(lua.arg_error(args, n, "no value"));
        }
        let spec = Spec::parse(lua, &mut rest)?;
        if spec.conversion == b'q' {
            let text = lua.check_bytes(args, n)?;
            quote(lua, &mut out, &text).await?;
        } else {
            spec.convert(lua, &mut out, args, n)?;
        }
    }
}

async fn quote(lua: &mut Lua, out: &mut Vec<u8>, mut text: &[u8]) -> Result<()> {
    lua.write(out, b"\"")?;
    loop {
        let (plain, rest) = lua.scan(text, |byte| b"\"\\\n\r\0".contains(&byte)).await?;
        lua.write(out, plain)?;
        match rest.first() {
            None => return lua.write(out, b"\""),
            Some(b'\r') => lua.write(out, b"\\r")?,
            Some(0) => lua.write(out, b"\\000")?,
            Some(byte) => lua.write(out, &[b'\\', *byte])?,
        }
        text = &rest[1..];
    }
}

/// Takes a decimal number of up to `digits_max` digits from the start of `text`.
pub(super) fn take_decimal(text: &mut &[u8], digits_max: usize) -> Option<usize> {
    let digits = text
        .iter()
        .take(digits_max)
        .take_while(|byte| byte.is_ascii_digit());
    let digits = text.split_off(..digits.count())?.iter();
    digits
        .map(|digit| usize::from(digit - b'0'))
        .reduce(|sum, digit| sum * 10 + digit)
}

/// C's cast to `unsigned long`, for the numbers that fit into 64 bits with or without a sign.
pub(super) fn to_unsigned(x: f64) -> u64 {
    if x < 0.0 { x as i64 as u64 } else { x as u64 }
}

impl<'a> Spec<'a> {
    fn parse(lua: &mut Lua, text: &mut &'a [u8]) -> Result<Self> {
        let flag_count = text
            .iter()
            .take(6)
            .position(|byte| !b"-+ #0".contains(byte));
        let flags;
        (flags, *text) = text.split_at(flag_count.unwrap_or(text.len()));
        if flags.len() > 5 {
            return Err(lua.error("invalid format (repeated flags)"));
        }
        let width = take_decimal(text, 2).unwrap_or(0);
        let precision = text.strip_prefix(b".").map(|rest| {
            *text = rest;
            take_decimal(text, 2).unwrap_or(0)
        });
        match text.split_off_first() {
            None => Err(lua.error("invalid option '%' to 'format'")),
            Some(b'0'..=b'9') => Err(lua.error("invalid format (width or precision too long)")),
            Some(&conversion) => Ok(Self {
                flags,
                width,
                precision,
                conversion,
            }),
        }
    }

    fn has(&self, flag: u8) -> bool {
        self.flags.contains(&flag)
    }

    fn convert(&self, lua: &mut Lua, out: &mut Vec<u8>, args: Args, n: usize) -> Result<()> {
        lua.charge(32)?;
        let (prefix, mut digits, pads_with_zeros) = match self.conversion {
            b'c' => {
                let byte = lua.check_int(args, n)? as u8;
                return self.pad(lua, out, "", until_zero(&[byte]), false);
            }
            b's' => {
                let text = lua.check_bytes(args, n)?;
                return match self.precision.unwrap_or(usize::MAX).min(text.len()) {
                    size @ ..=WIDTH_MAX => self.pad(lua, out, "", until_zero(&text[..size]), false),
                    _ => lua.write(out, &text),
                };
            }
            b'd' | b'i' | b'o' | b'u' | b'x' | b'X' => {
                let (prefix, digits) = self.integer(lua.check_number(args, n)?);
                (prefix, digits, self.precision.is_none())
            }
            b'e' | b'E' | b'f' | b'g' | b'G' => {
                let x = lua.check_number(args, n)?;
                let digits = self.float(x.abs());
                lua.charge(
                    FLOAT_TEXT_FUEL * (1 + digits.len().max(self.precision.unwrap_or(0)) / 8),
                )?;
                (self.sign(x.is_sign_negative()), digits, x.is_finite())
            }
            other => {
                let other = char::from(other);
                return Err(lua.error(format_args!("invalid option '%{other}' to 'format'")));
            }
        };

        if self.conversion.is_ascii_uppercase() {
            digits.make_ascii_uppercase();
        }
        self.pad(lua, out, prefix, digits.as_bytes(), pads_with_zeros)
    }

    fn sign(&self, negative: bool) -> &'static str {
        if negative {
            "-"
        } else if self.has(b'+') {
            "+"
        } else if self.has(b' ') {
            " "
        } else {
            ""
        }
    }

    fn integer(&self, x: f64) -> (&'static str, String) {
        let signed = matches!(self.conversion, b'd' | b'i');
        let value = if signed {
            (x as i64).unsigned_abs()
        } else {
            to_unsigned(x)
        };
        let width = self.precision.unwrap_or(1);
        let digits = match self.conversion {
            _ if value == 0 => "0".repeat(width),
            b'o' => format!("{value:0width$o}"),
            b'x' | b'X' => format!("{value:0width$x}"),
            _ => format!("{value:0width$}"),
        };
        let prefix = match (self.conversion, self.has(b'#')) {
            _ if signed => self.sign(x <= -1.0),
            (b'o', true) if !digits.starts_with('0') => "0",
            (b'x', true) if value != 0 => "0x",
            (b'X', true) if value != 0 => "0X",
            _ => "",
        };
        (prefix, digits)
    }

    fn float(&self, x: f64) -> String {
        if !x.is_finite() {
            return if x.is_nan() { "nan" } else { "inf" }.into();
        }
        let general = matches!(self.conversion, b'g' | b'G');
        let precision = self.precision.unwrap_or(6).saturating_sub(general.into());
        let (mut digits, suffix) = if self.conversion == b'f' {
            (format!("{x:.precision$}"), String::new())
        } else {
            let text = format!("{x:.precision$e}");
            let (mantissa, exponent) = text.split_once('e').unwrap_or_default();
            let exponent: isize = exponent.parse().unwrap_or(0);
            match precision.checked_add_signed(-exponent) {
                Some(decimals) if general && exponent >= -4 => {
                    (format!("{x:.decimals$}"), String::new())
                }
                _ => (mantissa.into(), format!("e{exponent:+03}")),
            }
        };
        match (self.has(b'#'), digits.contains('.')) {
            (true, false) => digits.push('.'),
            (false, true) if general => {
                digits.truncate(digits.trim_end_matches('0').trim_end_matches('.').len())
            }
            _ => {}
        }
        digits + &suffix
    }

    fn pad(
        &self,
        lua: &mut Lua,
        out: &mut Vec<u8>,
        prefix: &str,
        body: &[u8],
        zeros_allowed: bool,
    ) -> Result<()> {
        let count = self.width.saturating_sub(prefix.len() + body.len());
        let prefix = prefix.as_bytes();
        let spaces = &[b' '; WIDTH_MAX][..count];
        let parts = if self.has(b'-') {
            [prefix, body, spaces]
        } else if self.has(b'0') && zeros_allowed {
            [prefix, &[b'0'; WIDTH_MAX][..count], body]
        } else {
            [spaces, prefix, body]
        };
        parts.iter().try_for_each(|part| lua.write(out, part))
    }
}

/// Lua 5.1 passes short strings through C, where a zero byte ends them.
fn until_zero(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or(text)
}
