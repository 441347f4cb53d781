//! The `bit` library (Lua BitOp): operations on 32 bits, with signed results.

use alloc::format;

use crate::{Args, Field, Library, Lua, Result};

pub(super) static LIBRARY: Library = Library(&[
    Field::function("tobit", |lua, args| unary(lua, args, |x| x)),
    Field::function("bnot", |lua, args| unary(lua, args, |x| !x)),
    Field::function("bswap", |lua, args| unary(lua, args, u32::swap_bytes)),
    Field::function("band", |lua, args| fold(lua, args, |x, y| x & y)),
    Field::function("bor", |lua, args| fold(lua, args, |x, y| x | y)),
    Field::function("bxor", |lua, args| fold(lua, args, |x, y| x ^ y)),
    Field::function("lshift", |lua, args| shift(lua, args, |x, n| x << n)),
    Field::function("rshift", |lua, args| shift(lua, args, |x, n| x >> n)),
    Field::function("arshift", |lua, args| {
        shift(lua, args, |x, n| (x as i32 >> n) as u32)
    }),
    Field::function("rol", |lua, args| shift(lua, args, u32::rotate_left)),
    Field::function("ror", |lua, args| shift(lua, args, u32::rotate_right)),
    Field::function("tohex", tohex),
]);

fn bits(lua: &mut Lua, args: Args, n: usize) -> Result<u32> {
    /// Adding it rounds to an integer, and leaves that in the low bits of the mantissa.
    const BIAS: f64 = (3u64 << 51) as f64;
    lua.charge(4)?;
    let x = lua.check_number(args, n)?;
    Ok(if x.is_nan() {
        0
    } else {
        (x + BIAS).to_bits() as u32
    })
}

fn unary(lua: &mut Lua, args: Args, operation: fn(u32) -> u32) -> Result<usize> {
    let x = bits(lua, args, 1)?;
    lua.ret(operation(x) as i32)
}

fn shift(lua: &mut Lua, args: Args, operation: fn(u32, u32) -> u32) -> Result<usize> {
    let x = bits(lua, args, 1)?;
    let count = bits(lua, args, 2)?;
    lua.ret(operation(x, count % 32) as i32)
}

fn fold(lua: &mut Lua, args: Args, operation: fn(u32, u32) -> u32) -> Result<usize> {
    let mut x = bits(lua, args, 1)?;
    lua.for_each_arg(args, |lua, n| {
        if n > 1 {
            x = operation(x, bits(lua, args, n)?);
        }
        Ok(())
    })?;
    lua.ret(x as i32)
}

fn tohex(lua: &mut Lua, args: Args) -> Result<usize> {
    lua.charge(16)?;
    let mut digits = format!("{:08x}", bits(lua, args, 1)?).into_bytes();
    let count = if args.len() < 2 {
        8
    } else {
        bits(lua, args, 2)? as i32
    };
    if count < 0 {
        digits.make_ascii_uppercase();
    }
    lua.ret_bytes(&digits[8 - count.unsigned_abs().min(8) as usize..])
}
