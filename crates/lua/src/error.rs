//! Run-time errors, with positions and variable names as in Lua 5.1.

use crate::bytecode::Operand;
use crate::{Args, Lua, Value, vm::Frame};
use alloc::{
    format,
    string::{String, ToString},
};
use core::{fmt::Display, iter};

/// Why a call failed. Scripts can catch only `Thrown`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LuaError {
    Thrown(Value),
    OutOfFuel,
    OutOfMemory,
}

pub type Result<T> = core::result::Result<T, LuaError>;

impl Lua {
    /// After a call failed, the line that the innermost Lua function was at, or 0.
    pub fn error_line(&self) -> u32 {
        self.error_line
    }

    pub(crate) fn line(&self, frame: &Frame) -> u32 {
        self.chunks[frame.chunk].lines[frame.pc.saturating_sub(1)]
    }

    /// The Lua function at a level of `error`. Native functions and tail calls count as levels, but have no frame.
    fn frame_at(&self, level: usize) -> Option<&Frame> {
        let mut passed = 0;
        for frame in iter::once(&self.frame)
            .chain(self.callers.iter().rev())
            .take(level.min(self.callers.len()))
        {
            if passed + 1 + self.native_depth - frame.native_depth == level {
                return Some(frame);
            }
            passed += 1 + frame.tail_calls;
        }
        None
    }

    #[cold]
    pub(crate) fn error_at(&mut self, level: usize, message: &[u8]) -> LuaError {
        let position = match self.frame_at(level) {
            Some(frame) => format!("{}:{}: ", self.chunks[frame.chunk].name, self.line(frame)),
            None => String::new(),
        };
        self.charge(64 + level.min(self.callers.len()) + message.len() / 2)
            .and_then(|()| self.check_memory(2 * message.len()))
            .and_then(|()| self.string(&[position.as_bytes(), message].concat()))
            .map_or_else(|limit| limit, LuaError::Thrown)
    }

    /// An error whose message starts with the position in the script.
    #[cold]
    pub fn error(&mut self, message: impl Display) -> LuaError {
        self.error_at(1, message.to_string().as_bytes())
    }

    /// The kind and name of the variable that an operand of the current instruction came from.
    fn origin(&self, operand: Operand) -> Option<(&'static str, String)> {
        let frame = self.frame_at(1)?;
        let chunk = &self.chunks[frame.chunk];
        let pc = frame.pc.checked_sub(1)? as u32;
        let origins = &chunk.origins[chunk.origins.partition_point(|entry| entry.0 < pc)..];
        let (_, _, origin) = origins
            .iter()
            .take_while(|entry| entry.0 == pc)
            .find(|entry| entry.1 == operand)?;
        let name = match chunk.constant(origin.name) {
            Some(Value::Str(name)) => self.bytes(name),
            _ => b"?",
        };
        Some((origin.kind, String::from_utf8_lossy(name).into()))
    }

    pub(crate) fn register_of(&self, slot: usize) -> Option<Operand> {
        slot.checked_sub(self.frame.base).map(|n| n as Operand)
    }

    #[cold]
    pub(crate) fn operand_error(
        &mut self,
        action: &str,
        value: Value,
        operand: Option<Operand>,
    ) -> LuaError {
        let found = value.type_name();
        self.error(match operand.and_then(|operand| self.origin(operand)) {
            Some((kind, name)) => format!("attempt to {action} {kind} '{name}' (a {found} value)"),
            None => format!("attempt to {action} a {found} value"),
        })
    }

    #[cold]
    pub fn arg_error(&mut self, args: Args, n: usize, problem: impl Display) -> LuaError {
        let origin = self
            .register_of(args.function)
            .and_then(|register| self.origin(register));
        let (kind, name) = origin.unwrap_or(("", "?".into()));
        self.error(match n.saturating_sub(usize::from(kind == "method")) {
            0 => format!("calling '{name}' on bad self ({problem})"),
            n => format!("bad argument #{n} to '{name}' ({problem})"),
        })
    }

    #[cold]
    pub fn type_error(&mut self, args: Args, n: usize, expected: &str) -> LuaError {
        let found = if n <= args.len() {
            self.arg(args, n).type_name()
        } else {
            "no value"
        };
        self.arg_error(args, n, format_args!("{expected} expected, got {found}"))
    }
}
