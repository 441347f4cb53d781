//! Operators and their metamethods (Lua 5.1 manual, sections 2.5 and 2.8).
//!
//! An operator stores its result in a stack slot, or starts the call of a metamethod whose result goes there.

use crate::GLOBALS;
use crate::bytecode::{Instruction, Op, Operand};
use crate::library::{GLOBALS_METATABLE, STRING_METATABLE};
use crate::{Lua, Result, Table, Value, vm::Results};
use alloc::{format, vec::Vec};
use core::cmp::Ordering;

/// The longest chain of `__index` or `__newindex` tables.
const CHAIN_MAX: usize = 100;

enum Lookup {
    Found(Value),
    Call { handler: Value, object: Value },
}

enum Comparison {
    Known(bool),
    /// True if the truth of the handler's result for these arguments is as given.
    Call(Value, [Value; 2], bool),
}

/// The result, where integers give the same one as doubles. They do not for fractions and -0.
#[inline(always)]
fn calculate_exactly(op: Op, a: Value, b: Value) -> Option<i64> {
    let (Value::Int(a), Value::Int(b)) = (a, b) else {
        return None;
    };
    match op {
        Op::Add => a.checked_add(b),
        Op::Subtract => a.checked_sub(b),
        Op::Multiply => a.checked_mul(b).filter(|&n| n != 0 || (a | b) >= 0),
        Op::Divide if b > 0 && a % b == 0 => Some(a / b),
        Op::Modulo if b > 0 => Some(a.rem_euclid(b)),
        Op::Power => a.checked_pow(u8::try_from(b).ok()?.into()),
        Op::Negate if a != 0 => a.checked_neg(),
        _ => None,
    }
}

fn is_text(value: Value) -> bool {
    matches!(value, Value::Str(_) | Value::Int(_) | Value::Float(_))
}

impl Lua {
    pub(crate) fn metatable(&mut self, value: Value) -> Result<Option<Table>> {
        match value {
            Value::Str(_) => self.library(&STRING_METATABLE).map(Some),
            Value::Table(table) if table == self.library(&GLOBALS)? => {
                self.library(&GLOBALS_METATABLE).map(Some)
            }
            Value::Table(table) => Ok(self.heap.tables[table.0].metatable),
            _ => Ok(None),
        }
    }

    pub(crate) fn metamethod(&mut self, value: Value, event: &str) -> Result<Value> {
        self.metatable(value)?
            .map_or(Ok(Value::Nil), |table| self.get_field(table, event))
    }

    fn either_metamethod(&mut self, a: Value, b: Value, event: &str) -> Result<Value> {
        match self.metamethod(a, event)? {
            Value::Nil => self.metamethod(b, event),
            handler => Ok(handler),
        }
    }

    fn shared_metamethod(&mut self, a: Value, b: Value, event: &str) -> Result<Option<Value>> {
        let handler = self.metamethod(a, event)?;
        Ok((!handler.is_nil() && handler == self.metamethod(b, event)?).then_some(handler))
    }

    /// Arithmetic on numbers. The result is nil for other values.
    pub(crate) fn calculate(&mut self, op: Op, a: Value, b: Value) -> Result<Value> {
        if let Some(n) = calculate_exactly(op, a, b) {
            return Ok(n.into());
        }
        let (Some(a), Some(b)) = (a.as_f64(), b.as_f64()) else {
            return Ok(Value::Nil);
        };
        let (x, fuel) = match op {
            Op::Add => (a + b, 6),
            Op::Subtract => (a - b, 6),
            Op::Multiply => (a * b, 6),
            Op::Divide => (a / b, 8),
            Op::Modulo => (a - libm::floor(a / b) * b, 16),
            Op::Power => (libm::pow(a, b), 200),
            _ => (-a, 4),
        };
        self.charge(fuel).map(|()| x.into())
    }

    #[inline(always)]
    pub(crate) fn arithmetic(
        &mut self,
        instruction: Instruction,
        slot: usize,
        a: Value,
        b: Value,
    ) -> Result<()> {
        match calculate_exactly(instruction.op, a, b) {
            Some(n) => self.stack[slot] = n.into(),
            None => self.coercing_arithmetic(instruction, slot, a, b)?,
        }
        Ok(())
    }

    fn coercing_arithmetic(
        &mut self,
        instruction: Instruction,
        slot: usize,
        a: Value,
        b: Value,
    ) -> Result<()> {
        let (culprit, operand) = match (self.to_number(a)?, self.to_number(b)?) {
            (Some(a), Some(b)) => {
                self.stack[slot] = self.calculate(instruction.op, a, b)?;
                return Ok(());
            }
            (None, _) => (a, instruction.b),
            (_, None) => (b, instruction.c),
        };
        let event = match instruction.op {
            Op::Add => "__add",
            Op::Subtract => "__sub",
            Op::Multiply => "__mul",
            Op::Divide => "__div",
            Op::Modulo => "__mod",
            Op::Power => "__pow",
            _ => "__unm",
        };
        match self.either_metamethod(a, b, event)? {
            Value::Nil => Err(self.operand_error("perform arithmetic on", culprit, Some(operand))),
            handler => self.enter_metamethod(handler, &[a, b], Results::Store(slot)),
        }
    }

    /// In Lua 5.1, tables ignore `__len`.
    pub(crate) fn length_of(&mut self, value: Value, operand: Operand) -> Result<usize> {
        match value {
            Value::Str(text) => Ok(self.bytes(text).len()),
            Value::Table(table) => self.length(table),
            _ => Err(self.operand_error("get length of", value, Some(operand))),
        }
    }

    #[inline]
    pub(crate) fn equal(&mut self, slot: usize, a: Value, b: Value, truth: bool) -> Result<()> {
        if let (Value::Table(x), Value::Table(y)) = (a, b)
            && x != y
            && let Some(handler) = self.shared_metamethod(a, b, "__eq")?
        {
            return self.enter_metamethod(handler, &[a, b], Results::Test(slot, truth));
        }
        self.stack[slot] = (self.raw_equal(a, b)? == truth).into();
        Ok(())
    }

    #[inline(always)]
    fn compare(
        &mut self,
        a: Value,
        b: Value,
        or_equal: bool,
        error_level: usize,
    ) -> Result<Comparison> {
        let order = match (a, b) {
            (Value::Int(a), Value::Int(b)) => Some(a.cmp(&b)),
            (Value::Int(_) | Value::Float(_), Value::Int(_) | Value::Float(_)) => {
                self.charge(2)?;
                a.as_f64().partial_cmp(&b.as_f64())
            }
            (Value::Str(a), Value::Str(b)) => {
                self.charge_bytes(self.bytes(a).len().min(self.bytes(b).len()))?;
                Some(self.bytes(a).cmp(self.bytes(b)))
            }
            _ => return self.order_metamethod(a, b, or_equal, error_level),
        };
        Ok(Comparison::Known(
            order == Some(Ordering::Less) || (or_equal && order == Some(Ordering::Equal)),
        ))
    }

    fn order_metamethod(
        &mut self,
        a: Value,
        b: Value,
        or_equal: bool,
        error_level: usize,
    ) -> Result<Comparison> {
        if let Some(handler) =
            self.shared_metamethod(a, b, if or_equal { "__le" } else { "__lt" })?
        {
            return Ok(Comparison::Call(handler, [a, b], true));
        }
        if or_equal && let Some(handler) = self.shared_metamethod(a, b, "__lt")? {
            return Ok(Comparison::Call(handler, [b, a], false));
        }
        let message = match (a.type_name(), b.type_name()) {
            (a, b) if a == b => format!("attempt to compare two {a} values"),
            (a, b) => format!("attempt to compare {a} with {b}"),
        };
        Err(self.error_at(error_level, message.as_bytes()))
    }

    #[inline(always)]
    pub(crate) fn less(&mut self, slot: usize, a: Value, b: Value, or_equal: bool) -> Result<()> {
        match self.compare(a, b, or_equal, 1)? {
            Comparison::Known(result) => self.stack[slot] = result.into(),
            Comparison::Call(handler, args, truth) => {
                self.enter_metamethod(handler, &args, Results::Test(slot, truth))?
            }
        }
        Ok(())
    }

    /// `a < b`, with metamethods.
    pub async fn less_than(&mut self, a: Value, b: Value) -> Result<bool> {
        match self.compare(a, b, false, 0)? {
            Comparison::Known(result) => Ok(result),
            Comparison::Call(handler, args, truth) => {
                Ok(self.call(handler, &args).await?.is_true() == truth)
            }
        }
    }

    /// Joins from the right. After a metamethod, the instruction runs again for the slots that remain.
    pub(crate) fn concat(&mut self, first: usize, last: usize) -> Result<()> {
        let mut last = self.frame.concat_last.take().unwrap_or(last);
        let texts = self.stack[first..=last]
            .iter()
            .rev()
            .take_while(|&&value| is_text(value))
            .count();
        if texts > 1 {
            last -= texts - 1;
            self.stack[last] = self.join(last, texts)?;
        }
        if last == first {
            return Ok(());
        }
        let a = self.stack[last - 1];
        let b = self.stack[last];
        let handler = self.either_metamethod(a, b, "__concat")?;
        if handler.is_nil() {
            let culprit = if is_text(a) { last } else { last - 1 };
            return Err(self.operand_error(
                "concatenate",
                self.stack[culprit],
                self.register_of(culprit),
            ));
        }
        self.frame.concat_last = Some(last - 1);
        self.frame.pc -= 1;
        self.enter_metamethod(handler, &[a, b], Results::Store(last - 1))
    }

    fn join(&mut self, first: usize, count: usize) -> Result<Value> {
        let mut size = 0;
        for slot in first..first + count {
            if let Some(text) = self.to_str(self.stack[slot])? {
                self.stack[slot] = text.into();
                size += self.bytes(text).len();
            }
        }
        // The buffer and the string exist at the same time.
        self.check_memory(2 * size)?;
        self.charge(4 + 2 * count)?;
        let mut joined = Vec::with_capacity(size);
        for &value in &self.stack[first..first + count] {
            if let Value::Str(text) = value {
                joined.extend_from_slice(self.bytes(text));
            }
        }
        self.string(&joined)
    }

    #[inline(always)]
    fn look_up(
        &mut self,
        mut object: Value,
        key: Value,
        mut operand: Option<Operand>,
    ) -> Result<Lookup> {
        for _ in 0..CHAIN_MAX {
            if let Value::Table(table) = object {
                let value = self.get(table, key)?;
                if !value.is_nil() {
                    return Ok(Lookup::Found(value));
                }
            }
            match (self.metamethod(object, "__index")?, object) {
                (Value::Nil, Value::Table(_)) => return Ok(Lookup::Found(Value::Nil)),
                (Value::Nil, _) => return Err(self.operand_error("index", object, operand)),
                (handler, _) if handler.is_function() => {
                    return Ok(Lookup::Call { handler, object });
                }
                (parent, _) => {
                    object = parent;
                    operand = None;
                }
            }
        }
        Err(self.error("loop in gettable"))
    }

    #[inline]
    pub(crate) fn get_index(
        &mut self,
        slot: usize,
        object: Value,
        key: Value,
        operand: Option<Operand>,
    ) -> Result<()> {
        match self.look_up(object, key, operand)? {
            Lookup::Found(value) => self.stack[slot] = value,
            Lookup::Call { handler, object } => {
                self.enter_metamethod(handler, &[object, key], Results::Store(slot))?
            }
        }
        Ok(())
    }

    /// `object[key]`, with metamethods.
    pub async fn index(&mut self, object: Value, key: Value) -> Result<Value> {
        match self.look_up(object, key, None)? {
            Lookup::Found(value) => Ok(value),
            Lookup::Call { handler, object } => self.call(handler, &[object, key]).await,
        }
    }

    pub(crate) fn set_index(
        &mut self,
        mut object: Value,
        key: Value,
        value: Value,
        mut operand: Option<Operand>,
    ) -> Result<()> {
        for _ in 0..CHAIN_MAX {
            let Value::Table(table) = object else {
                return Err(self.operand_error("index", object, operand));
            };
            let metatable = self.heap.tables[table.0].metatable;
            let handler = match metatable {
                Some(metatable) if self.get(table, key)?.is_nil() => {
                    self.get_field(metatable, "__newindex")?
                }
                _ => Value::Nil,
            };
            if handler.is_nil() {
                return self.set(table, key, value);
            }
            if handler.is_function() {
                return self.enter_metamethod(handler, &[object, key, value], Results::Discard);
            }
            object = handler;
            operand = None;
        }
        Err(self.error("loop in settable"))
    }
}
