//! The libraries that Redis 7.0 gives to scripts.

mod base;
mod bit;
mod buffer;
mod cjson;
mod cmsgpack;
mod format;
mod math;
mod pattern;
mod string;
mod structs;
mod table;

pub(crate) use base::{GLOBALS, GLOBALS_METATABLE, STRING_METATABLE};
