//! The virtual machine: calls, the dispatch loop and upvalues.
//!
//! Lua functions and metamethods have their frames on the heap. The dispatch loop is synchronous, and leaves pauses and
//! asynchronous natives to its caller. Only natives that call back use more of the native stack.

use crate::GLOBALS;
use crate::bytecode::{ALL, Capture, FIRST_CONSTANT, Instruction, Op, Operand};
use crate::heap::{Code, Upvalue};
use crate::native::{Body, FutureBody};
use crate::{Args, Chunk, LUA_CALL_DEPTH_MAX, LUA_NATIVE_DEPTH_MAX, Lua, Result, Value};
use alloc::vec::Vec;
use core::{mem, ops::Range};

const FRAME_BYTES: usize = 104;

/// What a caller does with the results.
#[derive(Clone, Copy, Default)]
pub(crate) enum Results {
    #[default]
    Discard,
    /// This many, or [`ALL`], replace the function and its arguments.
    Count(u32),
    /// The first goes to a stack slot.
    Store(usize),
    /// Whether the truth of the first is as given goes to a stack slot.
    Test(usize, bool),
}

/// A call of a Lua function. The stack holds the function, any extra arguments, and the registers `base..end`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Frame {
    function: usize,
    varargs: usize,
    pub base: usize,
    pub end: usize,
    closure: usize,
    pub chunk: usize,
    /// The next instruction.
    pub pc: usize,
    results: Results,
    pub native_depth: usize,
    pub tail_calls: usize,
    /// The last register that a `Concat` has yet to join, while it waits for a metamethod.
    pub concat_last: Option<usize>,
}

pub(crate) struct PendingCall(FutureBody, Args, Results);

impl Lua {
    /// Calls a function and returns its first result.
    pub async fn call(&mut self, function: Value, args: &[Value]) -> Result<Value> {
        let slot = self.push_call(function, args)?;
        self.call_slot(slot, 1).await?;
        Ok(self.pop())
    }

    fn push_call(&mut self, function: Value, args: &[Value]) -> Result<usize> {
        let slot = self.top;
        self.push(function)?;
        args.iter().try_for_each(|&arg| self.push(arg))?;
        Ok(slot)
    }

    /// Replaces a function and the values above it with `count` results, or with nothing if it fails.
    pub(crate) async fn call_slot(&mut self, function: usize, count: u32) -> Result<()> {
        self.native_depth += 1;
        self.error_line = 0;
        let result = self.drive(function, count).await;
        if result.is_ok() {
            self.error_line = 0;
        } else {
            self.unwind(function);
        }
        self.native_depth -= 1;
        result
    }

    async fn drive(&mut self, function: usize, count: u32) -> Result<()> {
        if self.native_depth > LUA_NATIVE_DEPTH_MAX {
            return Err(self.error("C stack overflow"));
        }
        self.charge(12)?;
        self.enter(function, Results::Count(count))?;
        loop {
            // The dispatch loop stops as soon as one of these is due, so a pause cannot make them happen earlier.
            self.charge(0)?;
            if self.meter.allocated > self.meter.collect_at {
                self.collect()?;
            }
            self.pause().await;
            if let Some(PendingCall(body, args, results)) = self.pending.take() {
                let count = body(self, args).await?;
                self.deliver(self.top - count..self.top, args.function, results)?;
            } else if self.frame.native_depth == self.native_depth {
                self.dispatch()?;
            } else {
                return Ok(());
            }
        }
    }

    fn unwind(&mut self, function: usize) {
        if self.error_line == 0 && !self.callers.is_empty() {
            self.error_line = self.line(&self.frame);
        }
        while self.frame.native_depth == self.native_depth {
            self.pop_frame();
        }
        self.top = function;
        self.pending = None;
    }

    /// Starts a call of a function with the values above it. Only a plain native has finished on return.
    fn enter(&mut self, function: usize, results: Results) -> Result<()> {
        let count = self.top - function - 1;
        self.charge(4 + count / 4)?;
        let args = Args { function, count };
        let native = match self.stack[function] {
            Value::Native(native) => native,
            Value::Closure(closure) => match self.heap.closures[closure.0].code {
                Some(Code::Lua { chunk, prototype }) => {
                    return self.push_frame(closure.0, chunk, prototype, args, results);
                }
                Some(Code::Native(native)) => native,
                None => return Err(self.error("attempt to call a collected function")),
            },
            _ => {
                self.insert_call_handler(function)?;
                return self.enter(function, results);
            }
        };
        match native.body {
            Body::Plain(body) => {
                let count = body(self, args)?;
                self.deliver(self.top - count..self.top, function, results)
            }
            Body::Future(body) => {
                self.pending = Some(PendingCall(body, args, results));
                self.meter.interrupt_at = 0;
                self.charge(12)
            }
        }
    }

    fn insert_call_handler(&mut self, function: usize) -> Result<()> {
        let callee = self.stack[function];
        let handler = self.metamethod(callee, "__call")?;
        if !handler.is_function() {
            return Err(self.operand_error("call", callee, self.register_of(function)));
        }
        self.push(handler)?;
        self.stack[function..self.top].rotate_right(1);
        Ok(())
    }

    /// Starts a call above the registers. It must be the last thing that an instruction does.
    pub(crate) fn enter_metamethod(
        &mut self,
        handler: Value,
        args: &[Value],
        results: Results,
    ) -> Result<()> {
        self.top = self.frame.end;
        let function = self.push_call(handler, args)?;
        self.enter(function, results)
    }

    #[inline]
    fn push_frame(
        &mut self,
        closure: usize,
        chunk: usize,
        prototype: usize,
        args: Args,
        results: Results,
    ) -> Result<()> {
        let depth = self.callers.len() + 1;
        if depth > LUA_CALL_DEPTH_MAX {
            return Err(self.error("stack overflow"));
        }
        self.meter.grow(&mut self.callers, depth, FRAME_BYTES)?;

        let prototype = &self.chunks[chunk].prototypes[prototype];
        let first = args.function + 1;
        let parameters = prototype.parameters;
        let base = if prototype.is_vararg { self.top } else { first };
        let frame = Frame {
            function: args.function,
            varargs: args.count.saturating_sub(parameters),
            base,
            end: base + prototype.registers,
            closure,
            chunk,
            pc: prototype.entry,
            results,
            native_depth: self.native_depth,
            tail_calls: 0,
            concat_last: None,
        };

        self.grow_stack(frame.end)?;
        self.copy_values(first..self.top, base, parameters as u32)?;
        if chunk != self.frame.chunk {
            self.meter.interrupt_at = 0;
        }
        self.callers.push(mem::replace(&mut self.frame, frame));
        Ok(())
    }

    #[inline]
    fn pop_frame(&mut self) -> Frame {
        self.close_upvalues(self.frame.base);
        let caller = self.callers.pop().unwrap_or_default();
        if caller.chunk != self.frame.chunk || caller.native_depth != self.native_depth {
            self.meter.interrupt_at = 0;
        }
        mem::replace(&mut self.frame, caller)
    }

    fn tail_call(&mut self, function: usize, top: usize) -> Result<()> {
        self.top = top;
        if !self.stack[function].is_function() {
            self.insert_call_handler(function)?;
        }
        // A native function needs its caller's frame for the position of an error.
        if let Value::Closure(closure) = self.stack[function]
            && let Some(Code::Lua { .. }) = self.heap.closures[closure.0].code
        {
            let frame = self.pop_frame();
            self.copy_values(function..self.top, frame.function, ALL)?;
            self.enter(frame.function, frame.results)?;
            self.frame.tail_calls = frame.tail_calls + 1;
            return Ok(());
        }
        self.enter(function, Results::Count(ALL))
    }

    /// Copies `count` values, padded with nil, and sets the top behind them.
    #[inline]
    fn copy_values(&mut self, mut from: Range<usize>, to: usize, count: u32) -> Result<()> {
        let count = if count == ALL {
            from.len()
        } else {
            count as usize
        };
        self.grow_stack(to + count)?;
        self.top = to + count;
        for slot in to..self.top {
            self.stack[slot] = from.next().map_or(Value::Nil, |from| self.stack[from]);
        }
        self.charge(1 + count / 2)
    }

    #[inline]
    fn deliver(&mut self, values: Range<usize>, function: usize, results: Results) -> Result<()> {
        match results {
            Results::Discard => {}
            Results::Count(count) => self.copy_values(values, function, count)?,
            Results::Store(slot) => self.copy_values(values, slot, 1)?,
            Results::Test(slot, truth) => {
                self.copy_values(values, slot, 1)?;
                self.stack[slot] = (self.stack[slot].is_true() == truth).into();
            }
        }
        Ok(())
    }

    /// Not inlined, so that its large stack frame is gone while a native function calls back.
    #[inline(never)]
    fn dispatch(&mut self) -> Result<()> {
        let chunk = self.chunks[self.frame.chunk].clone();
        self.meter.interrupt_at = self.pause_at.min(self.meter.limits.fuel);
        while self.meter.fuel_used < self.meter.interrupt_at {
            let instruction = chunk.code[self.frame.pc];
            self.meter.fuel_used += 1;
            self.frame.pc += 1;
            self.execute(&chunk, instruction)?;
        }
        Ok(())
    }

    #[inline(always)]
    fn operand(&self, chunk: &Chunk, operand: Operand) -> Value {
        match operand.checked_sub(FIRST_CONSTANT) {
            Some(index) => chunk.constants[index as usize],
            None => self.stack[self.frame.base + operand as usize],
        }
    }

    #[inline(always)]
    fn execute(&mut self, chunk: &Chunk, instruction: Instruction) -> Result<()> {
        let Instruction { op, a, b, c } = instruction;
        let slot = self.frame.base + usize::from(a);
        let read = |operand| self.operand(chunk, operand);
        let end_of = |first: usize| {
            if b == ALL {
                self.top
            } else {
                first + b as usize
            }
        };

        match op {
            Op::Move => self.stack[slot] = read(b),
            Op::Add
            | Op::Subtract
            | Op::Multiply
            | Op::Divide
            | Op::Modulo
            | Op::Power
            | Op::Negate => self.arithmetic(instruction, slot, read(b), read(c))?,
            Op::Not => self.stack[slot] = (!read(b).is_true()).into(),
            Op::Length => self.stack[slot] = self.length_of(read(b), b)?.into(),
            Op::Equal | Op::NotEqual => self.equal(slot, read(b), read(c), op == Op::Equal)?,
            Op::Less | Op::LessEqual => self.less(slot, read(b), read(c), op == Op::LessEqual)?,
            Op::Concat => self.concat(slot, self.frame.base + b as usize)?,
            Op::GetUpvalue => self.stack[slot] = *self.upvalue(b),
            Op::SetUpvalue => *self.upvalue(b) = read(c),
            Op::GetGlobal => self.get_global(slot, read(b))?,
            Op::SetGlobal => self.set_global_variable(read(b), read(c))?,
            Op::GetIndex => self.get_index(slot, read(b), read(c), Some(b))?,
            Op::SetIndex => self.set_index(self.stack[slot], read(b), read(c), Some(a.into()))?,
            Op::NewTable => self.stack[slot] = self.table(b as usize)?.into(),
            Op::SetList => self.set_list(slot, end_of(slot + 1), c as usize)?,
            Op::Closure => {
                self.stack[slot] = self.instantiate(chunk, b as usize)?;
                self.jump_if(true, c);
            }
            Op::Close => self.close_upvalues(slot),
            Op::Vararg => self.copy_values(
                self.frame.base - self.frame.varargs..self.frame.base,
                slot,
                c,
            )?,
            Op::Call => {
                self.top = end_of(slot + 1);
                self.enter(slot, Results::Count(c))?;
            }
            Op::TailCall => self.tail_call(slot, end_of(slot + 1))?,
            Op::Return => {
                let values = slot..end_of(slot);
                let frame = self.pop_frame();
                self.deliver(values, frame.function, frame.results)?;
            }
            Op::Jump => self.jump_if(true, c),
            Op::JumpIf => self.jump_if(read(b).is_true(), c),
            Op::JumpUnless => self.jump_if(!read(b).is_true(), c),
            Op::ForPrepare => self.for_prepare(slot, c)?,
            Op::ForLoop => self.for_loop(slot, c)?,
            Op::IteratorCall => {
                self.copy_values(slot..slot + 3, slot + 3, 3)?;
                self.enter(slot + 3, Results::Count(c))?;
            }
            Op::IteratorLoop => {
                self.stack[slot + 2] = self.stack[slot + 3];
                self.jump_if(!self.stack[slot + 2].is_nil(), c);
            }
        }
        Ok(())
    }

    fn jump_if(&mut self, condition: bool, target: u32) {
        if condition {
            self.frame.pc = target as usize;
        }
    }

    fn get_global(&mut self, slot: usize, name: Value) -> Result<()> {
        let globals = self.library(&GLOBALS)?;
        self.get_index(slot, globals.into(), name, None)
    }

    fn set_global_variable(&mut self, name: Value, value: Value) -> Result<()> {
        let globals = self.library(&GLOBALS)?;
        self.set(globals, name, value)
    }

    fn set_list(&mut self, slot: usize, end: usize, stored: usize) -> Result<()> {
        if let Value::Table(table) = self.stack[slot] {
            for (index, item) in (slot + 1..end).enumerate() {
                self.store_item(table, stored + index, self.stack[item])?;
            }
        }
        self.charge(2 * (end - slot))
    }

    fn for_prepare(&mut self, slot: usize, target: u32) -> Result<()> {
        for (slot, name) in (slot..).zip(["initial value", "limit", "step"]) {
            let number = self.to_number(self.stack[slot])?;
            self.stack[slot] =
                number.ok_or_else(|| self.error(format_args!("'for' {name} must be a number")))?;
        }
        self.stack[slot] = self.calculate(Op::Subtract, self.stack[slot], self.stack[slot + 2])?;
        self.jump_if(true, target);
        self.charge(3)
    }

    #[inline(always)]
    fn for_loop(&mut self, slot: usize, target: u32) -> Result<()> {
        let limit = self.stack[slot + 1];
        let step = self.stack[slot + 2];
        let (counter, continues) = match (self.stack[slot], limit, step) {
            (Value::Int(n), Value::Int(limit), Value::Int(step)) => {
                let n = n + step;
                (
                    Value::Int(n),
                    if step > 0 { n <= limit } else { n >= limit },
                )
            }
            (counter, ..) => {
                self.charge(4)?;
                let counter = self.calculate(Op::Add, counter, step)?;
                let x = counter.as_f64();
                let limit = limit.as_f64();
                let ascends = step.as_f64() > Some(0.0);
                (counter, if ascends { x <= limit } else { x >= limit })
            }
        };
        self.stack[slot] = counter;
        self.stack[slot + 3] = counter;
        self.jump_if(continues, target);
        Ok(())
    }

    fn instantiate(&mut self, chunk: &Chunk, prototype: usize) -> Result<Value> {
        let captures = &chunk.prototypes[prototype].captures;
        self.charge(4 * captures.len())?;
        let mut upvalues = Vec::with_capacity(captures.len());
        for &capture in captures {
            upvalues.push(match capture {
                Capture::Register(register) => {
                    self.open_upvalue(self.frame.base + register as usize)?
                }
                Capture::Upvalue(index) => {
                    self.heap.closures[self.frame.closure].upvalues[index as usize]
                }
            });
        }
        let chunk = self.frame.chunk;
        self.closure(Code::Lua { chunk, prototype }, upvalues)
    }

    fn open_upvalue(&mut self, slot: usize) -> Result<usize> {
        match self
            .open_upvalues
            .binary_search_by_key(&slot, |open| open.0)
        {
            Ok(index) => Ok(self.open_upvalues[index].1),
            Err(index) => {
                let upvalue = Upvalue {
                    slot: Some(slot),
                    value: Value::Nil,
                };
                let upvalue = self.heap.upvalues.insert(&mut self.meter, upvalue)?;
                self.open_upvalues.insert(index, (slot, upvalue));
                Ok(upvalue)
            }
        }
    }

    #[inline]
    fn upvalue(&mut self, index: u32) -> &mut Value {
        let upvalue = self.heap.closures[self.frame.closure].upvalues[index as usize];
        let Upvalue { slot, value } = &mut self.heap.upvalues[upvalue];
        slot.map_or(value, |slot| &mut self.stack[slot])
    }

    #[inline]
    fn close_upvalues(&mut self, from: usize) {
        while let Some((slot, upvalue)) = self.open_upvalues.pop_if(|open| open.0 >= from) {
            let value = self.stack[slot];
            self.heap.upvalues[upvalue] = Upvalue { slot: None, value };
        }
    }
}
