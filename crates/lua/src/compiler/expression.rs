//! Expressions (Lua 5.1 manual, section 2.5), by precedence climbing.

use super::{Compiler, FALSE, NIL, Parsed, REGISTERS_MAX, TRUE, lexer::Token};
use crate::bytecode::{ALL, FIRST_CONSTANT, Op, Operand};

const UNARY_PRECEDENCE: u8 = 7;
/// How many items of a table constructor wait in registers.
const LIST_BATCH: u32 = 32;

/// An expression whose last instruction depends on its use. It must be used before any other code is emitted.
#[derive(Clone, Copy)]
pub(super) enum Expression {
    /// A constant or a register that cannot be assigned to.
    Value(Operand),
    Local(u32),
    Upvalue(u32),
    Global(Operand),
    Index(u32, Operand),
    /// The result of this instruction, whose register `a` is not chosen yet.
    Result(u32),
    /// The values of this `Call` or `Vararg`, whose count `c` is 1 so far.
    Multiple(u32),
}

fn binary_operator(token: Token) -> Option<(Op, u8)> {
    let Token::Symbol(symbol) = token else {
        return None;
    };
    Some(match symbol {
        "or" => (Op::JumpIf, 1),
        "and" => (Op::JumpUnless, 2),
        "==" => (Op::Equal, 3),
        "~=" => (Op::NotEqual, 3),
        "<" | ">" => (Op::Less, 3),
        "<=" | ">=" => (Op::LessEqual, 3),
        ".." => (Op::Concat, 4),
        "+" => (Op::Add, 5),
        "-" => (Op::Subtract, 5),
        "*" => (Op::Multiply, 6),
        "/" => (Op::Divide, 6),
        "%" => (Op::Modulo, 6),
        "^" => (Op::Power, 8),
        _ => return None,
    })
}

impl Compiler<'_> {
    /// The operand that holds the value already, if there is one.
    fn location(&mut self, expression: Expression) -> Option<Operand> {
        match expression {
            Expression::Value(operand) | Expression::Local(operand) => Some(operand),
            Expression::Multiple(pc) => Some(self.instruction(pc).a.into()),
            _ => None,
        }
    }

    pub(super) fn load(&mut self, expression: Expression, register: u32) {
        match expression {
            Expression::Upvalue(index) => _ = self.emit(Op::GetUpvalue, register, index, 0),
            Expression::Global(name) => _ = self.emit(Op::GetGlobal, register, name, 0),
            Expression::Index(table, key) => {
                self.record_origin(table);
                self.emit(Op::GetIndex, register, table, key);
            }
            Expression::Result(pc) => self.instruction(pc).a = register as u8,
            _ => {
                if let Some(source) = self
                    .location(expression)
                    .filter(|&source| source != register)
                {
                    self.emit(Op::Move, register, source, 0);
                }
            }
        }
    }

    /// Replaces the expression's temporary values with its value, in the first free register.
    pub(super) fn push(&mut self, expression: Expression) -> Parsed<u32> {
        let mut origin = None;
        if let Expression::Index(table, key) = expression {
            self.release(table);
            self.release(key);
        } else if let Some(operand) = self.location(expression) {
            origin = self
                .function
                .origins
                .get(operand as usize)
                .copied()
                .flatten();
            self.release(operand);
        }
        self.load(expression, self.function.free);
        let register = self.reserve(1)?;
        match expression {
            Expression::Upvalue(index) => self.set_origin(
                register,
                "upvalue",
                self.function.upvalue_names[index as usize],
            ),
            Expression::Global(name) => self.set_origin(register, "global", name),
            Expression::Index(_, key) => self.set_origin(register, "field", key),
            _ => self.function.origins[register as usize] = origin,
        }
        Ok(register)
    }

    pub(super) fn operand(&mut self, expression: Expression) -> Parsed<Operand> {
        self.location(expression)
            .map_or_else(|| self.push(expression), Ok)
    }

    pub(super) fn register(&mut self, expression: Expression) -> Parsed<u32> {
        match self.location(expression) {
            Some(register) if register < FIRST_CONSTANT => Ok(register),
            _ => self.push(expression),
        }
    }

    /// Frees the registers from `register` on, and takes that one for a value that has no name.
    fn replace(&mut self, register: u32) -> Parsed<Expression> {
        self.function.free = register;
        self.reserve(1).map(Expression::Value)
    }

    /// Reads a list of expressions and pushes all but the last.
    pub(super) fn list(&mut self) -> Parsed<Expression> {
        loop {
            let expression = self.expression()?;
            if !self.accept(",")? {
                return Ok(expression);
            }
            self.push(expression)?;
        }
    }

    /// Pushes all values of the last expression of a list that starts in register `first`, and returns the count.
    pub(super) fn push_all(&mut self, last: Expression, first: u32) -> Parsed<u32> {
        if let Expression::Multiple(pc) = last {
            self.instruction(pc).c = ALL;
            return Ok(ALL);
        }
        Ok(self.push(last)? + 1 - first)
    }

    /// Pushes the last expression of a list, and cuts or pads the list to end before register `end`.
    pub(super) fn push_until(&mut self, last: Expression, end: u32) -> Parsed<()> {
        let missing = end.saturating_sub(self.push(last)? + 1);
        let padding = self.reserve(missing)?;
        match last {
            Expression::Multiple(pc) => self.instruction(pc).c += missing,
            _ => (padding..end).for_each(|register| self.load(Expression::Value(NIL), register)),
        }
        self.function.free = end;
        Ok(())
    }

    pub(super) fn expression(&mut self) -> Parsed<Expression> {
        self.binary(0)
    }

    pub(super) fn read_operand(&mut self, floor: u8) -> Parsed<Operand> {
        let expression = self.binary(floor)?;
        self.operand(expression)
    }

    pub(super) fn read_and_push(&mut self, floor: u8) -> Parsed<u32> {
        let expression = self.binary(floor)?;
        self.push(expression)
    }

    /// Reads an expression whose operators have a precedence above `floor`.
    fn binary(&mut self, floor: u8) -> Parsed<Expression> {
        self.descend()?;
        let mut left = self.simple()?;
        while let Some((op, precedence)) = binary_operator(self.cursor.token)
            && precedence > floor
        {
            let is_swapped = self.is(">") || self.is(">=");
            self.advance()?;
            left = match op {
                Op::JumpIf | Op::JumpUnless => {
                    let register = self.push(left)?;
                    let jump = self.emit(op, 0, register, 0);
                    self.release(register);
                    self.read_and_push(precedence)?;
                    self.land(jump);
                    self.replace(register)?
                }
                Op::Concat => self.concat(left, precedence)?,
                _ => {
                    let b = self.operand(left)?;
                    // `^` is right-associative.
                    let c = self.read_operand(precedence - u8::from(op == Op::Power))?;
                    let (b, c) = if is_swapped { (c, b) } else { (b, c) };
                    self.operator(op, b, c)
                }
            };
        }
        self.depth -= 1;
        Ok(left)
    }

    fn operator(&mut self, op: Op, b: Operand, c: Operand) -> Expression {
        for operand in [b, c] {
            if !matches!(
                op,
                Op::Not | Op::Equal | Op::NotEqual | Op::Less | Op::LessEqual
            ) {
                self.record_origin(operand);
            }
            self.release(operand);
        }
        Expression::Result(self.emit(op, 0, b, c))
    }

    /// A chain that does not fit in the registers is joined in parts.
    fn concat(&mut self, left: Expression, precedence: u8) -> Parsed<Expression> {
        let first = self.push(left)?;
        let mut last = self.read_and_push(precedence)?;
        while last < REGISTERS_MAX - LIST_BATCH && self.accept("..")? {
            last = self.read_and_push(precedence)?;
        }
        (first..=last).for_each(|register| self.record_origin(register));
        self.emit(Op::Concat, first, last, 0);
        self.replace(first)
    }

    fn unary(&mut self, op: Op) -> Parsed<Expression> {
        self.advance()?;
        let operand = self.read_operand(UNARY_PRECEDENCE)?;
        Ok(self.operator(op, operand, operand))
    }

    fn simple(&mut self) -> Parsed<Expression> {
        let expression = match self.cursor.token {
            Token::Number(constant) | Token::String(constant) => Expression::Value(constant),
            Token::Symbol("nil") => Expression::Value(NIL),
            Token::Symbol("false") => Expression::Value(FALSE),
            Token::Symbol("true") => Expression::Value(TRUE),
            Token::Symbol("...") if self.function.prototype.is_vararg => {
                let register = self.reserve(1)?;
                Expression::Multiple(self.emit(Op::Vararg, register, 0, 1))
            }
            Token::Symbol("...") => {
                return Err(self.error_near("cannot use '...' outside a vararg function"));
            }
            Token::Symbol("not") => return self.unary(Op::Not),
            Token::Symbol("-") => return self.unary(Op::Negate),
            Token::Symbol("#") => return self.unary(Op::Length),
            Token::Symbol("{") => return self.constructor(),
            Token::Symbol("function") => {
                self.advance()?;
                return self.function_body(false, self.cursor.line);
            }
            _ => return self.suffixed(),
        };
        self.advance().map(|()| expression)
    }

    /// Reads a name or parentheses, and any indexes and calls that follow.
    pub(super) fn suffixed(&mut self) -> Parsed<Expression> {
        let line = self.cursor.line;
        let mut expression = if self.accept("(")? {
            let inner = self.expression()?;
            self.require_closing(")", "(", line)?;
            Expression::Value(self.operand(inner)?)
        } else if let Token::Name(_) = self.cursor.token {
            self.variable()?
        } else {
            return Err(self.error_near("unexpected symbol"));
        };
        loop {
            expression = match self.cursor.token {
                Token::Symbol(".") => self.field(expression)?,
                Token::Symbol("[") => {
                    Expression::Index(self.register(expression)?, self.subscript()?)
                }
                Token::Symbol(":") => self
                    .method(expression)
                    .and_then(|function| self.call(function))?,
                Token::Symbol("(" | "{") | Token::String(_) => self
                    .push(expression)
                    .and_then(|function| self.call(function))?,
                _ => return Ok(expression),
            };
        }
    }

    pub(super) fn field(&mut self, table: Expression) -> Parsed<Expression> {
        let table = self.register(table)?;
        self.advance()?;
        Ok(Expression::Index(table, self.name()?))
    }

    fn subscript(&mut self) -> Parsed<Operand> {
        self.advance()?;
        let key = self.read_operand(0)?;
        self.require("]").map(|()| key)
    }

    /// Pushes a method and its object.
    fn method(&mut self, object: Expression) -> Parsed<u32> {
        self.advance()?;
        let name = self.name()?;
        let object = self.register(object)?;
        self.release(object);
        let function = self.function.free;
        self.load(Expression::Value(object), function + 1);
        self.load(Expression::Index(object, name), function);
        self.reserve(2)?;
        self.set_origin(function, "method", name);
        Ok(function)
    }

    fn call(&mut self, function: u32) -> Parsed<Expression> {
        let line = self.cursor.line;
        let last = match self.cursor.token {
            Token::Symbol("{") | Token::String(_) => Some(self.simple()?),
            Token::Symbol("(") if line != self.cursor.previous_line => {
                return Err(self.error_near("ambiguous syntax (function call x new statement)"));
            }
            Token::Symbol("(") => {
                self.advance()?;
                let last = (!self.is(")")).then(|| self.list()).transpose()?;
                self.require_closing(")", "(", line)?;
                last
            }
            _ => return Err(self.error_near("function arguments expected")),
        };
        let count = match last {
            Some(last) => self.push_all(last, function + 1)?,
            None => self.function.free - function - 1,
        };
        self.record_origin(function);
        let call = self.emit_at(line, Op::Call, function, count, 1);
        self.replace(function)?;
        Ok(Expression::Multiple(call))
    }

    fn constructor(&mut self) -> Parsed<Expression> {
        let line = self.cursor.line;
        let table = self.reserve(1)?;
        self.advance()?;
        let creation = self.emit(Op::NewTable, table, 0, 0);

        let mut stored = 0;
        let mut waiting = 0;
        let mut has_more = !self.is("}");
        while has_more {
            if waiting == LIST_BATCH {
                self.emit(Op::SetList, table, waiting, stored);
                stored += waiting;
                waiting = 0;
            }

            self.function.free = table + 1 + waiting;
            let item = self.constructor_field(table)?;
            has_more = (self.accept(",")? || self.accept(";")?) && !self.is("}");
            if let Some(item) = item {
                self.instruction(creation).b += 1;
                waiting = if has_more {
                    self.push(item)? - table
                } else {
                    self.push_all(item, table + 1)?
                };
            }
        }

        self.require_closing("}", "{", line)?;
        if waiting > 0 {
            self.emit(Op::SetList, table, waiting, stored);
        }
        self.replace(table)
    }

    /// Stores a field that has a key, or returns an item that has none.
    fn constructor_field(&mut self, table: u32) -> Parsed<Option<Expression>> {
        let key = if self.is("[") {
            self.subscript()?
        } else if matches!(self.cursor.token, Token::Name(_)) && self.peek_is("=")? {
            self.name()?
        } else {
            return self.expression().map(Some);
        };
        self.require("=")?;
        let value = self.read_operand(0)?;
        self.emit(Op::SetIndex, table, key, value);
        Ok(None)
    }
}
