//! Compiled code: instructions for a register machine.

use crate::{Value, heap::Text};
use alloc::{string::String, vec::Vec};

/// A register, or from [`FIRST_CONSTANT`] on a constant of the chunk.
pub(crate) type Operand = u32;
pub(crate) const FIRST_CONSTANT: Operand = 256;
/// In place of a count: all values up to the top of the stack.
pub(crate) const ALL: u32 = u32::MAX;

/// What an instruction does with register `a` and with `b` and `c`. Operators compute `a = b op c`.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Op {
    Move,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Negate,
    Not,
    Length,
    Equal,
    NotEqual,
    Less,
    LessEqual,
    /// Joins registers `a` to `b` into `a`.
    Concat,
    /// `a = upvalues[b]`
    GetUpvalue,
    /// `upvalues[b] = c`
    SetUpvalue,
    /// `a = _G[b]`
    GetGlobal,
    /// `_G[b] = c`
    SetGlobal,
    /// `a = b[c]`
    GetIndex,
    /// `a[b] = c`
    SetIndex,
    /// `a = {}`, with room for `b` items.
    NewTable,
    /// Stores the `b` values after table `a` behind its first `c` items.
    SetList,
    /// Makes `a` a closure of prototype `b`, and jumps over its body to `c`.
    Closure,
    /// Closes the upvalues of the registers from `a`.
    Close,
    /// Copies `c` extra arguments to the registers from `a`.
    Vararg,
    /// Replaces function `a` and the `b` arguments after it with `c` results.
    Call,
    /// A `Call` that reuses the frame if it can. A `Return` follows.
    TailCall,
    /// Returns the `b` values from `a`.
    Return,
    /// Continues at `c`. The conditional jumps test `b`.
    Jump,
    JumpIf,
    JumpUnless,
    /// Checks the counter, limit and step from `a`, and jumps to the `ForLoop` at `c`.
    ForPrepare,
    /// Steps the counter. Within the limit, copies it to `a + 3` and jumps to `c`.
    ForLoop,
    /// Calls iterator `a` for `c` values from `a + 3`.
    IteratorCall,
    /// Unless `a + 3` is nil, copies it to `a + 2` and jumps to `c`.
    IteratorLoop,
}

#[derive(Clone, Copy)]
pub(crate) struct Instruction {
    pub op: Op,
    pub a: u8,
    pub b: u32,
    pub c: u32,
}

/// Where a new closure finds an upvalue in the function that makes it.
#[derive(Clone, Copy)]
pub(crate) enum Capture {
    Register(u32),
    Upvalue(u32),
}

#[derive(Default)]
pub(crate) struct Prototype {
    pub entry: usize,
    pub parameters: usize,
    pub is_vararg: bool,
    pub registers: usize,
    pub captures: Vec<Capture>,
}

/// Where a register's value came from, for error messages.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub kind: &'static str,
    pub name: Operand,
}

/// A compiled script. Any number of runs can share it.
#[derive(Default)]
pub struct Chunk {
    pub(crate) name: String,
    /// The body of a function lies within that of its parent.
    pub(crate) code: Vec<Instruction>,
    pub(crate) lines: Vec<u32>,
    /// By instruction, in ascending order, and register.
    pub(crate) origins: Vec<(u32, Operand, Origin)>,
    pub(crate) constants: Vec<Value>,
    pub(crate) strings: Vec<Text>,
    /// The main function is last.
    pub(crate) prototypes: Vec<Prototype>,
}

impl Chunk {
    /// About how many bytes it occupies. The same in every build.
    pub fn size(&self) -> usize {
        let strings: usize = self
            .strings
            .iter()
            .map(|text| 56 + text.bytes().len())
            .sum();
        let prototypes: usize = self
            .prototypes
            .iter()
            .map(|p| 64 + 8 * p.captures.len())
            .sum();
        256 + 16 * (self.code.len() + self.constants.len())
            + 32 * self.origins.len()
            + strings
            + prototypes
    }

    pub(crate) fn constant(&self, operand: Operand) -> Option<Value> {
        Some(self.constants[operand.checked_sub(FIRST_CONSTANT)? as usize])
    }
}

impl core::fmt::Debug for Chunk {
    fn fmt(&self, f: &mut core::fmt::Formatter) -> core::fmt::Result {
        f.write_str(&self.name)
    }
}
