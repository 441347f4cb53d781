//! The `math` library (manual, 5.6).
//!
//! `libm` gives the same results on every machine.

use core::f64::consts::PI;

use crate::{Args, Field, Library, Lua, Result, Value};

/// The kernel computes with floating-point numbers in software.
const SERIES_FUEL: usize = 200;
const DEGREE: f64 = PI / 180.0;

pub(super) static LIBRARY: Library = Library(&[
    Field::function("floor", |lua, args| cheap(lua, args, libm::floor)),
    Field::function("ceil", |lua, args| cheap(lua, args, libm::ceil)),
    Field::function("abs", |lua, args| cheap(lua, args, libm::fabs)),
    Field::function("deg", |lua, args| cheap(lua, args, |x| x / DEGREE)),
    Field::function("rad", |lua, args| cheap(lua, args, |x| x * DEGREE)),
    Field::function("max", |lua, args| extreme(lua, args, f64::gt)),
    Field::function("min", |lua, args| extreme(lua, args, f64::lt)),
    Field::function("acos", |lua, args| unary(lua, args, libm::acos)),
    Field::function("asin", |lua, args| unary(lua, args, libm::asin)),
    Field::function("atan", |lua, args| unary(lua, args, libm::atan)),
    Field::function("cos", |lua, args| unary(lua, args, libm::cos)),
    Field::function("cosh", |lua, args| unary(lua, args, libm::cosh)),
    Field::function("exp", |lua, args| unary(lua, args, libm::exp)),
    Field::function("log", |lua, args| unary(lua, args, libm::log)),
    Field::function("log10", |lua, args| unary(lua, args, libm::log10)),
    Field::function("sin", |lua, args| unary(lua, args, libm::sin)),
    Field::function("sinh", |lua, args| unary(lua, args, libm::sinh)),
    Field::function("sqrt", |lua, args| unary(lua, args, libm::sqrt)),
    Field::function("tan", |lua, args| unary(lua, args, libm::tan)),
    Field::function("tanh", |lua, args| unary(lua, args, libm::tanh)),
    Field::function("atan2", |lua, args| binary(lua, args, libm::atan2)),
    Field::function("fmod", |lua, args| binary(lua, args, libm::fmod)),
    Field::function("mod", |lua, args| binary(lua, args, libm::fmod)),
    Field::function("pow", |lua, args| binary(lua, args, libm::pow)),
    Field::function("ldexp", |lua, args| {
        binary(lua, args, |x, n| libm::ldexp(x, n as i32))
    }),
    Field::function("frexp", frexp),
    Field::function("modf", modf),
    Field::function("random", random),
    Field::function("randomseed", randomseed),
    Field::value("huge", Value::Float(f64::INFINITY)),
    Field::value("pi", Value::Float(PI)),
]);

fn cheap(lua: &mut Lua, args: Args, function: fn(f64) -> f64) -> Result<usize> {
    lua.charge(8)?;
    let x = lua.check_number(args, 1)?;
    lua.ret(function(x))
}

fn unary(lua: &mut Lua, args: Args, function: fn(f64) -> f64) -> Result<usize> {
    lua.charge(SERIES_FUEL)?;
    cheap(lua, args, function)
}

fn binary(lua: &mut Lua, args: Args, function: fn(f64, f64) -> f64) -> Result<usize> {
    lua.charge(SERIES_FUEL)?;
    let x = lua.check_number(args, 1)?;
    let y = lua.check_number(args, 2)?;
    lua.ret(function(x, y))
}

fn extreme(lua: &mut Lua, args: Args, beats: fn(&f64, &f64) -> bool) -> Result<usize> {
    let mut best = lua.check_number(args, 1)?;
    lua.for_each_arg(args, |lua, n| {
        let x = lua.check_number(args, n)?;
        if beats(&x, &best) {
            best = x;
        }
        Ok(())
    })?;
    lua.ret(best)
}

fn frexp(lua: &mut Lua, args: Args) -> Result<usize> {
    let (mantissa, exponent) = libm::frexp(lua.check_number(args, 1)?);
    Ok(lua.ret(mantissa)? + lua.ret(exponent)?)
}

fn modf(lua: &mut Lua, args: Args) -> Result<usize> {
    let (fraction, whole) = libm::modf(lua.check_number(args, 1)?);
    Ok(lua.ret(whole)? + lua.ret(fraction)?)
}

/// The state of POSIX's `lrand48`, in the low 48 bits.
struct Rand48(u64);

impl Default for Rand48 {
    fn default() -> Self {
        Self(0x1234_abcd_330e)
    }
}

impl Lua {
    /// Seeds `math.random`, which otherwise returns the same numbers in every run.
    pub fn seed_random(&mut self, seed: u64) {
        // The generator is linear, so consecutive seeds would give related numbers.
        let mix = |x: u64| (x ^ x >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.state::<Rand48>().0 = mix(mix(seed)) >> 16;
    }
}

fn randomseed(lua: &mut Lua, args: Args) -> Result<usize> {
    let seed = lua.check_int(args, 1)? as u64;
    lua.state::<Rand48>().0 = seed << 16 | 0x330e;
    Ok(0)
}

fn random(lua: &mut Lua, args: Args) -> Result<usize> {
    lua.charge(24)?;
    let Rand48(state) = lua.state();
    *state = state.wrapping_mul(0x5_deec_e66d).wrapping_add(11);
    let bits = (*state >> 17) as i32 & i32::MAX;
    let fraction = f64::from(bits % i32::MAX) / f64::from(i32::MAX);
    let (low, high) = match args.len() {
        0 => return lua.ret(fraction),
        1 => (1, lua.check_int(args, 1)?),
        2 => (lua.check_int(args, 1)?, lua.check_int(args, 2)?),
        _ => return Err(lua.error("wrong number of arguments")),
    };
    if low > high {
        return Err(lua.arg_error(args, args.len(), "interval is empty"));
    }
    lua.ret(libm::floor(fraction * (high.abs_diff(low) as f64 + 1.0)) + low as f64)
}
