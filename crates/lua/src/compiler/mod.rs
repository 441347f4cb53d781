//! The compiler: one pass from source text to instructions.
//!
//! A function's local variables are its first registers. Temporary values form a stack above them, which is empty
//! between statements. This file keeps track of constants, registers and scopes.

mod expression;
mod lexer;
mod statement;

use crate::bytecode::{Capture, FIRST_CONSTANT, Instruction, Op, Operand, Origin, Prototype};
use crate::heap::{FIRST_CHUNK_STRING, Text};
use crate::{Chunk, LUA_SYNTAX_DEPTH_MAX, Str, Value, table::hash_bytes};
use alloc::{collections::BTreeMap, string::String, sync::Arc, vec::Vec};
use core::{iter, mem};
use expression::Expression;
use lexer::{Cursor, Token};

/// The fuel for compiling one byte of source text.
pub const COMPILE_FUEL_PER_BYTE: usize = 16;
/// The memory for compiling one byte of the densest source text.
pub(crate) const MEMORY_PER_BYTE: usize = 96;

// For each function, as in Lua 5.1.
const LOCALS_MAX: usize = 200;
const UPVALUES_MAX: usize = 60;
const REGISTERS_MAX: u32 = 250;

const NIL: Operand = FIRST_CONSTANT;
const FALSE: Operand = FIRST_CONSTANT + 1;
const TRUE: Operand = FIRST_CONSTANT + 2;

/// The message is in the compiler, which keeps the parser's stack frames small.
struct SyntaxError;
type Parsed<T> = Result<T, SyntaxError>;

/// The nesting level of a variable's function, and its register.
type Binding = Option<(usize, u32)>;

struct Local {
    name: Operand,
    shadowed: Binding,
    is_captured: bool,
}

struct Loop {
    first_local: u32,
    breaks: Vec<u32>,
}

#[derive(Default)]
struct Function {
    prototype: Prototype,
    line: u32,
    locals: Vec<Local>,
    upvalue_names: Vec<Operand>,
    /// The first free register.
    free: u32,
    /// For each register.
    origins: Vec<Option<Origin>>,
    loops: Vec<Loop>,
}

#[derive(Default)]
struct Compiler<'a> {
    source: &'a [u8],
    cursor: Cursor<'a>,
    chunk: Chunk,
    strings: BTreeMap<Arc<[u8]>, Operand>,
    /// For each constant, the visible variable of that name.
    bindings: Vec<Binding>,
    function: Function,
    enclosing: Vec<Function>,
    depth: usize,
    message: String,
}

/// Compiles source text, whose size the caller must bound. Error messages start with `name` and a line number.
pub fn compile(source: &[u8], name: &str) -> Result<Arc<Chunk>, String> {
    parse(source, name, 0).map(Arc::new)
}

/// `native_depth` calls are on the stack already. Each takes as much of it as four levels of syntax.
pub(crate) fn parse(source: &[u8], name: &str, native_depth: usize) -> Result<Chunk, String> {
    let mut compiler = Compiler {
        source,
        depth: 4 * native_depth,
        ..Compiler::default()
    };
    compiler.chunk.name = name.into();
    compiler.main().map_err(|SyntaxError| compiler.message)?;
    let mut chunk = compiler.chunk;
    chunk.code.shrink_to_fit();
    chunk.lines.shrink_to_fit();
    chunk.origins.shrink_to_fit();
    Ok(chunk)
}

/// The start of a text, for a message.
pub(crate) fn excerpt(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(80)]).into()
}

impl Compiler<'_> {
    fn main(&mut self) -> Parsed<()> {
        for value in [Value::Nil, false.into(), true.into()] {
            self.constant(value);
        }
        self.cursor.line = 1;
        self.function.prototype.is_vararg = true;
        self.advance()?;
        self.statements()?;
        if self.cursor.token != Token::End {
            return Err(self.error_near("'<eof>' expected"));
        }
        self.close_function();
        Ok(())
    }

    fn descend(&mut self) -> Parsed<()> {
        self.depth += 1;
        if self.depth > LUA_SYNTAX_DEPTH_MAX {
            return Err(self.error("chunk has too many syntax levels"));
        }
        Ok(())
    }

    fn limit_error(&mut self, line: u32, limit: usize, what: &str) -> SyntaxError {
        match line {
            0 => self.error(format_args!("main function has more than {limit} {what}")),
            _ => self.error(format_args!(
                "function at line {line} has more than {limit} {what}"
            )),
        }
    }

    fn constant(&mut self, value: Value) -> Operand {
        self.chunk.constants.push(value);
        self.bindings.push(None);
        FIRST_CONSTANT + self.bindings.len() as u32 - 1
    }

    fn string_constant(&mut self, bytes: &[u8]) -> Operand {
        if let Some(&constant) = self.strings.get(bytes) {
            return constant;
        }
        let constant = self.constant(Str(FIRST_CHUNK_STRING + self.chunk.strings.len()).into());
        let shared = Arc::<[u8]>::from(bytes);
        self.strings.insert(shared.clone(), constant);
        self.chunk.strings.push(Text {
            bytes: Some(shared),
            hash: Some(hash_bytes(bytes)),
        });
        constant
    }

    fn pc(&self) -> u32 {
        self.chunk.code.len() as u32
    }

    fn emit(&mut self, op: Op, a: u32, b: u32, c: u32) -> u32 {
        self.emit_at(self.cursor.previous_line, op, a, b, c)
    }

    fn emit_at(&mut self, line: u32, op: Op, a: u32, b: u32, c: u32) -> u32 {
        let a = a as u8;
        self.chunk.code.push(Instruction { op, a, b, c });
        self.chunk.lines.push(line);
        self.pc() - 1
    }

    fn instruction(&mut self, pc: u32) -> &mut Instruction {
        &mut self.chunk.code[pc as usize]
    }

    /// Makes a jump go to the next instruction.
    fn land(&mut self, jump: u32) {
        self.instruction(jump).c = self.pc();
    }

    /// Lets errors of the next instruction name the variable behind an operand.
    fn record_origin(&mut self, operand: Operand) {
        if let Some(&Some(origin)) = self.function.origins.get(operand as usize) {
            self.chunk.origins.push((self.pc(), operand, origin));
        }
    }

    fn set_origin(&mut self, register: u32, kind: &'static str, name: Operand) {
        self.function.origins[register as usize] = Some(Origin { kind, name });
    }

    /// Takes free registers and returns the first.
    fn reserve(&mut self, count: u32) -> Parsed<u32> {
        let first = self.function.free;
        let end = self.function.free + count;
        if end > REGISTERS_MAX {
            return Err(self.error_near("function or expression too complex"));
        }
        let function = &mut self.function;
        function.free = end;
        function.prototype.registers = function.prototype.registers.max(end as usize);
        function.origins.truncate(first as usize);
        function.origins.resize(end as usize, None);
        Ok(first)
    }

    /// If the operand is a temporary value, frees its register and all above it.
    fn release(&mut self, operand: Operand) {
        if operand >= self.local_count() {
            self.function.free = self.function.free.min(operand);
        }
    }

    fn local_count(&self) -> u32 {
        self.function.locals.len() as u32
    }

    /// Makes the lowest temporary value a local variable. One that is named `NIL` is hidden.
    fn declare(&mut self, name: Operand) -> Parsed<()> {
        if self.function.locals.len() == LOCALS_MAX {
            return Err(self.limit_error(self.function.line, LOCALS_MAX, "local variables"));
        }
        let register = self.local_count();
        let shadowed = self.bindings[(name - FIRST_CONSTANT) as usize]
            .replace((self.enclosing.len(), register));
        self.function.locals.push(Local {
            name,
            shadowed,
            is_captured: false,
        });
        self.set_origin(register, "local", name);
        Ok(())
    }

    fn close_scope(&mut self, first_local: u32) {
        let mut is_captured = false;
        for local in self.function.locals.drain(first_local as usize..).rev() {
            self.bindings[(local.name - FIRST_CONSTANT) as usize] = local.shadowed;
            is_captured |= local.is_captured;
        }
        if is_captured {
            self.emit(Op::Close, first_local, 0, 0);
        }
        self.function.free = first_local;
    }

    /// Reads a name. A variable of an enclosing function becomes an upvalue of each function in between.
    #[inline(never)]
    fn variable(&mut self) -> Parsed<Expression> {
        let name = self.name()?;
        let Some((level, register)) = self.bindings[(name - FIRST_CONSTANT) as usize] else {
            return Ok(Expression::Global(name));
        };
        let Some((owner, between)) = self.enclosing[level..].split_first_mut() else {
            return Ok(Expression::Local(register));
        };
        owner.locals[register as usize].is_captured = true;

        // From the inside out, so that the search ends at the first function that has the upvalue.
        let mut functions = iter::once(&mut self.function)
            .chain(between.iter_mut().rev())
            .peekable();
        let index_in = |function: &Function| {
            function
                .upvalue_names
                .iter()
                .take_while(|&&other| other != name)
                .count()
        };

        while let Some(function) =
            functions.next_if(|function| !function.upvalue_names.contains(&name))
        {
            if function.upvalue_names.len() == UPVALUES_MAX {
                let line = function.line;
                return Err(self.limit_error(line, UPVALUES_MAX, "upvalues"));
            }
            function.upvalue_names.push(name);
            function.prototype.captures.push(match functions.peek() {
                Some(parent) => Capture::Upvalue(index_in(parent) as u32),
                None => Capture::Register(register),
            });
        }

        Ok(Expression::Upvalue(index_in(&self.function) as u32))
    }

    fn function_body(&mut self, is_method: bool, line: u32) -> Parsed<Expression> {
        let closure = self.emit(Op::Closure, 0, 0, 0);
        self.open_function(is_method, line)?;
        self.statements()?;
        self.require_closing("end", "function", line)?;
        self.instruction(closure).b = self.close_function();
        self.land(closure);
        Ok(Expression::Result(closure))
    }

    #[inline(never)]
    fn open_function(&mut self, is_method: bool, line: u32) -> Parsed<()> {
        self.enclosing.push(mem::take(&mut self.function));
        self.function.line = line;
        self.function.prototype.entry = self.chunk.code.len();
        if is_method {
            let name = self.string_constant(b"self");
            self.reserve(1)?;
            self.declare(name)?;
        }
        self.require("(")?;
        let mut has_more = !self.is(")");
        while has_more {
            match self.cursor.token {
                Token::Name(name) => self.reserve(1).and_then(|_| self.declare(name))?,
                Token::Symbol("...") => self.function.prototype.is_vararg = true,
                _ => return Err(self.error_near("<name> or '...' expected")),
            }
            self.advance()?;
            has_more = !self.function.prototype.is_vararg && self.accept(",")?;
        }
        self.function.prototype.parameters = self.function.locals.len();
        self.require(")")
    }

    /// Returns the index of the prototype.
    #[inline(never)]
    fn close_function(&mut self) -> u32 {
        self.close_scope(0);
        self.emit(Op::Return, 0, 0, 0);
        let function = mem::replace(&mut self.function, self.enclosing.pop().unwrap_or_default());
        self.chunk.prototypes.push(function.prototype);
        self.chunk.prototypes.len() as u32 - 1
    }
}
