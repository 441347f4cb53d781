//! A Lua 5.1 interpreter for the scripts of the replicated store.
//!
//! [`compile`] turns source text into an immutable [`Chunk`]. A [`Run`] executes it on a fresh heap, one slice of fuel
//! at a time. One unit of fuel is about one simple instruction. Globals and libraries are read-only, as in Redis 7.0.
//!
//! Invariant: the result of a run, its fuel and its memory depend only on the source, the limits and the responses to
//! its requests. Replicas rely on this, so a change to any cost can change what a script near its limits does.
//!
//! ```
//! use rayos_lua::{Run, RunLimits, Step, Value, compile};
//!
//! let chunk = compile(b"return 2 * ...", "example").unwrap();
//! let mut run = Run::new(chunk, RunLimits { fuel: 1000, memory: 1 << 20 }, |lua| {
//!     Box::pin(async {
//!         let main = lua.main()?;
//!         lua.call(main, &[21.into()]).await
//!     })
//! });
//! assert_eq!(run.resume(1), Step::Paused);
//! assert_eq!(run.resume(1000), Step::Done(Ok(Value::Int(42))));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod bytecode;
mod compiler;
mod error;
mod heap;
mod library;
mod native;
mod number;
mod operators;
mod run;
mod table;
mod value;
mod vm;

pub use bytecode::Chunk;
pub use compiler::{COMPILE_FUEL_PER_BYTE, compile};
pub use error::{LuaError, Result};
use library::GLOBALS;
pub use native::{Args, BoxFuture, Field, Library, Native};
pub use number::{FLOAT_TEXT_FUEL, parse_number, write_general};
pub use run::{Lua, Run, RunLimits, Step};
pub use value::{Closure, Str, Table, Value};

limits! {
    /// The maximum depth of calls between Lua functions. Their frames count as memory of the script.
    LUA_CALL_DEPTH_MAX = 20_000;
    /// The maximum nesting of Lua library functions that call back, such as `pcall`. They use the kernel stack.
    LUA_NATIVE_DEPTH_MAX = 24;
    /// The maximum nesting of blocks and expressions in a Lua script. The parser uses the kernel stack.
    LUA_SYNTAX_DEPTH_MAX = 100;
    /// The maximum number of results of a Lua library function such as `unpack`. It matches Redis.
    LUA_RESULTS_MAX = 8000;
}
