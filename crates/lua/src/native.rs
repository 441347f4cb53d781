//! Native functions and static libraries.
//!
//! A native function pushes its results and returns their count.

use crate::heap::{Code, Upvalue, VALUE_BYTES};
use crate::{Lua, Result, Str, Table, Value};
use alloc::{boxed::Box, sync::Arc, vec};
use core::{pin::Pin, ptr};

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type PlainBody = fn(&mut Lua, Args) -> Result<usize>;
pub(crate) type FutureBody = fn(&mut Lua, Args) -> BoxFuture<'_, Result<usize>>;

#[derive(Debug)]
pub(crate) enum Body {
    Plain(PlainBody),
    Future(FutureBody),
}

/// A function written in Rust. Its address is its identity, so keep it in a `static`.
#[derive(Debug)]
pub struct Native {
    pub(crate) name: &'static str,
    pub(crate) body: Body,
}

impl Native {
    pub const fn function(name: &'static str, body: PlainBody) -> Self {
        let body = Body::Plain(body);
        Self { name, body }
    }

    /// A function that can pause, make requests and call other functions.
    pub const fn future(name: &'static str, body: FutureBody) -> Self {
        let body = Body::Future(body);
        Self { name, body }
    }
}

impl PartialEq for Native {
    fn eq(&self, other: &Self) -> bool {
        ptr::eq(self, other)
    }
}

/// The contents of a read-only table. Its address is its identity, so keep it in a `static`.
pub struct Library(pub &'static [Field]);

impl Library {
    pub(crate) fn field(&self, name: &[u8]) -> Option<&'static Field> {
        self.0.iter().find(|field| field.name.as_bytes() == name)
    }
}

/// An entry of a [`Library`].
pub struct Field {
    pub(crate) name: &'static str,
    content: Content,
}

enum Content {
    Native(Native),
    Value(Value),
    String(&'static str),
    Library(&'static Library),
}

impl Field {
    const fn new(name: &'static str, content: Content) -> Self {
        Self { name, content }
    }

    pub const fn function(name: &'static str, body: PlainBody) -> Self {
        Self::new(name, Content::Native(Native::function(name, body)))
    }

    pub const fn future(name: &'static str, body: FutureBody) -> Self {
        Self::new(name, Content::Native(Native::future(name, body)))
    }

    pub const fn value(name: &'static str, value: Value) -> Self {
        Self::new(name, Content::Value(value))
    }

    pub const fn string(name: &'static str, text: &'static str) -> Self {
        Self::new(name, Content::String(text))
    }

    pub const fn library(name: &'static str, library: &'static Library) -> Self {
        Self::new(name, Content::Library(library))
    }

    pub(crate) fn instantiate(&'static self, lua: &mut Lua) -> Result<Value> {
        match &self.content {
            Content::Native(native) => Ok(Value::Native(native)),
            Content::Value(value) => Ok(*value),
            Content::String(text) => lua.string(text.as_bytes()),
            Content::Library(library) => lua.library(library).map(Value::Table),
        }
    }
}

/// The arguments of a native function. Their positions count from 1.
#[derive(Clone, Copy)]
pub struct Args {
    /// The stack slot of the function. The arguments follow it.
    pub(crate) function: usize,
    pub(crate) count: usize,
}

impl Args {
    pub fn len(self) -> usize {
        self.count
    }

    pub fn is_empty(self) -> bool {
        self.count == 0
    }
}

impl Lua {
    /// Argument `n`, or nil if there is none.
    #[inline]
    pub fn arg(&self, args: Args, n: usize) -> Value {
        if n <= args.count {
            self.stack[args.function + n]
        } else {
            Value::Nil
        }
    }

    pub fn check_any(&mut self, args: Args, n: usize) -> Result<Value> {
        if n > args.count {
            return Err(self.arg_error(args, n, "value expected"));
        }
        Ok(self.arg(args, n))
    }

    pub fn check_table(&mut self, args: Args, n: usize) -> Result<Table> {
        match self.arg(args, n) {
            Value::Table(table) => Ok(table),
            _ => Err(self.type_error(args, n, "table")),
        }
    }

    pub fn check_function(&mut self, args: Args, n: usize) -> Result<Value> {
        match self.arg(args, n) {
            value if value.is_function() => Ok(value),
            _ => Err(self.type_error(args, n, "function")),
        }
    }

    /// A number is converted in place, which keeps its string from being collected.
    pub fn check_str(&mut self, args: Args, n: usize) -> Result<Str> {
        let text = self.to_str(self.arg(args, n))?;
        let text = text.ok_or_else(|| self.type_error(args, n, "string"))?;
        self.stack[args.function + n] = text.into();
        Ok(text)
    }

    pub fn check_bytes(&mut self, args: Args, n: usize) -> Result<Arc<[u8]>> {
        self.check_str(args, n).map(|text| self.share(text))
    }

    pub fn check_number(&mut self, args: Args, n: usize) -> Result<f64> {
        let number = self.to_number(self.arg(args, n))?.and_then(Value::as_f64);
        number.ok_or_else(|| self.type_error(args, n, "number"))
    }

    /// Truncates and saturates.
    pub fn check_int(&mut self, args: Args, n: usize) -> Result<i64> {
        match self.arg(args, n) {
            Value::Int(value) => Ok(value),
            _ => Ok(self.check_number(args, n)? as i64),
        }
    }

    pub fn opt_int(&mut self, args: Args, n: usize, default: i64) -> Result<i64> {
        match self.arg(args, n) {
            Value::Nil => Ok(default),
            _ => self.check_int(args, n),
        }
    }

    #[inline]
    pub(crate) fn grow_stack(&mut self, end: usize) -> Result<()> {
        if end > self.stack.len() {
            self.meter.grow(&mut self.stack, end, VALUE_BYTES)?;
            self.stack.resize(end, Value::Nil);
        }
        Ok(())
    }

    pub fn push(&mut self, value: impl Into<Value>) -> Result<()> {
        self.grow_stack(self.top + 1)?;
        self.stack[self.top] = value.into();
        self.top += 1;
        self.charge(1)
    }

    /// Removes the value that was pushed last.
    pub fn pop(&mut self) -> Value {
        self.top -= 1;
        self.stack[self.top]
    }

    pub fn top(&self) -> usize {
        self.top
    }

    /// Pushes the only result of a native function.
    pub fn ret(&mut self, value: impl Into<Value>) -> Result<usize> {
        self.push(value).map(|()| 1)
    }

    pub fn ret_bytes(&mut self, bytes: &[u8]) -> Result<usize> {
        self.string(bytes).and_then(|text| self.ret(text))
    }

    /// Makes a closure in which `native` gets `value` from [`Self::bound`].
    pub fn bind(&mut self, native: &'static Native, value: Value) -> Result<Value> {
        let upvalue = Upvalue { slot: None, value };
        let upvalue = self.heap.upvalues.insert(&mut self.meter, upvalue)?;
        self.closure(Code::Native(native), vec![upvalue])
    }

    pub fn bound(&self, args: Args) -> Value {
        match self.stack[args.function] {
            Value::Closure(closure) => {
                self.heap.upvalues[self.heap.closures[closure.0].upvalues[0]].value
            }
            _ => Value::Nil,
        }
    }
}
