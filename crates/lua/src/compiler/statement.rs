//! Statements (Lua 5.1 manual, section 2.4).

use super::{Compiler, Expression, Loop, NIL, Parsed, lexer::Token};
use crate::bytecode::{Op, Operand};
use alloc::{vec, vec::Vec};

impl Compiler<'_> {
    fn is_block_end(&self) -> bool {
        matches!(
            self.cursor.token,
            Token::End | Token::Symbol("end" | "else" | "elseif" | "until")
        )
    }

    pub(super) fn statements(&mut self) -> Parsed<()> {
        self.descend()?;
        let mut was_last = false;
        while !was_last && !self.is_block_end() {
            was_last = self.is("return") || self.is("break");
            self.statement()?;
            self.accept(";")?;
            self.function.free = self.local_count();
        }
        self.depth -= 1;
        Ok(())
    }

    fn block(&mut self) -> Parsed<()> {
        let first_local = self.local_count();
        self.statements()?;
        self.close_scope(first_local);
        Ok(())
    }

    fn statement(&mut self) -> Parsed<()> {
        let Token::Symbol(keyword) = self.cursor.token else {
            return self.call_or_assignment();
        };
        let rest: fn(&mut Self) -> Parsed<()> = match keyword {
            "do" => Self::block,
            "if" => Self::if_statement,
            "while" => |this| this.breakable(Self::while_loop),
            "repeat" => |this| this.breakable(Self::repeat_loop),
            "for" => |this| this.breakable(Self::for_loop),
            "break" => Self::break_statement,
            "return" => Self::return_statement,
            "function" => Self::function_statement,
            "local" => Self::local_statement,
            _ => return self.call_or_assignment(),
        };
        let line = self.cursor.line;
        self.advance()?;
        rest(self)?;
        match keyword {
            "do" | "if" | "while" | "for" => self.require_closing("end", keyword, line),
            _ => Ok(()),
        }
    }

    /// Reads a condition, a keyword and a block, and returns the jump that skips the block.
    fn conditional_block(&mut self, keyword: &str) -> Parsed<u32> {
        let condition = self.read_operand(0)?;
        self.release(condition);
        let skip = self.emit(Op::JumpUnless, 0, condition, 0);
        self.require(keyword)?;
        self.block().map(|()| skip)
    }

    fn if_statement(&mut self) -> Parsed<()> {
        let mut exits = Vec::new();
        loop {
            let skip = self.conditional_block("then")?;
            if !self.is("end") {
                exits.push(self.emit(Op::Jump, 0, 0, 0));
            }
            self.land(skip);
            if !self.accept("elseif")? {
                break;
            }
        }
        if self.accept("else")? {
            self.block()?;
        }
        exits.into_iter().for_each(|exit| self.land(exit));
        Ok(())
    }

    fn breakable(&mut self, body: fn(&mut Self) -> Parsed<()>) -> Parsed<()> {
        self.function.loops.push(Loop {
            first_local: self.local_count(),
            breaks: Vec::new(),
        });
        body(self)?;
        if let Some(finished) = self.function.loops.pop() {
            finished.breaks.into_iter().for_each(|jump| self.land(jump));
        }
        Ok(())
    }

    fn break_statement(&mut self) -> Parsed<()> {
        let Some(mut innermost) = self.function.loops.pop() else {
            return Err(self.error_near("no loop to break"));
        };
        self.emit(Op::Close, innermost.first_local, 0, 0);
        innermost.breaks.push(self.emit(Op::Jump, 0, 0, 0));
        self.function.loops.push(innermost);
        Ok(())
    }

    fn while_loop(&mut self) -> Parsed<()> {
        let start = self.pc();
        let exit = self.conditional_block("do")?;
        self.emit(Op::Jump, 0, 0, start);
        self.land(exit);
        Ok(())
    }

    fn repeat_loop(&mut self) -> Parsed<()> {
        let line = self.cursor.previous_line;
        let start = self.pc();
        let first_local = self.local_count();
        self.statements()?;
        self.require_closing("until", "repeat", line)?;
        let condition = self.read_operand(0)?;
        self.close_scope(first_local);
        self.emit(Op::JumpUnless, 0, condition, start);
        Ok(())
    }

    fn names(&mut self) -> Parsed<Vec<Operand>> {
        let mut names = vec![self.name()?];
        while self.accept(",")? {
            names.push(self.name()?);
        }
        Ok(names)
    }

    /// Both kinds keep their state in three hidden variables, which the visible ones follow.
    fn for_loop(&mut self) -> Parsed<()> {
        let mut line = self.cursor.previous_line;
        let state = self.local_count();
        let names = self.names()?;

        let is_numeric = names.len() == 1 && self.accept("=")?;
        let last = if is_numeric {
            self.read_and_push(0)?;
            self.require(",")?;
            self.read_and_push(0)?;
            if self.accept(",")? {
                self.expression()?
            } else {
                Expression::Value(self.constant(1.into()))
            }
        } else if names.len() == 1 && !self.is("in") {
            return Err(self.error_near("'=' or 'in' expected"));
        } else {
            self.require("in")?;
            line = self.cursor.line;
            self.list()?
        };
        self.push_until(last, state + 3)?;

        self.require("do")?;
        self.reserve(names.len() as u32)?;
        for &name in [NIL; 3].iter().chain(&names) {
            self.declare(name)?;
        }

        let op = if is_numeric { Op::ForPrepare } else { Op::Jump };
        let entry = self.emit(op, state, 0, 0);
        self.statements()?;
        self.close_scope(state);
        self.land(entry);

        if is_numeric {
            self.emit_at(line, Op::ForLoop, state, 0, entry + 1);
        } else {
            self.emit_at(line, Op::IteratorCall, state, 0, names.len() as u32);
            self.emit_at(line, Op::IteratorLoop, state, 0, entry + 1);
        }
        Ok(())
    }

    fn return_statement(&mut self) -> Parsed<()> {
        let first = self.function.free;
        let mut count = 0;
        if !self.is_block_end() && !self.is(";") {
            let last = self.list()?;
            count = self.push_all(last, first)?;
            if let Expression::Multiple(pc) = last {
                let call = self.instruction(pc);
                if call.op == Op::Call && u32::from(call.a) == first {
                    call.op = Op::TailCall;
                }
            }
        }
        self.emit(Op::Return, first, count, 0);
        Ok(())
    }

    fn function_statement(&mut self) -> Parsed<()> {
        let line = self.cursor.previous_line;
        let mut target = self.variable()?;
        let mut is_method = false;
        while !is_method && (self.is(".") || self.is(":")) {
            is_method = self.is(":");
            target = self.field(target)?;
        }
        let function = self.function_body(is_method, line)?;
        // An error in the assignment belongs to the first line of the function.
        self.cursor.previous_line = line;
        self.assign(target, function)
    }

    fn local_statement(&mut self) -> Parsed<()> {
        if self.accept("function")? {
            let name = self.name()?;
            let register = self.reserve(1)?;
            self.declare(name)?;
            let function = self.function_body(false, self.cursor.line)?;
            return self.assign(Expression::Local(register), function);
        }
        let names = self.names()?;
        let last = if self.accept("=")? {
            self.list()?
        } else {
            Expression::Value(NIL)
        };
        self.push_until(last, self.local_count() + names.len() as u32)?;
        names.into_iter().try_for_each(|name| self.declare(name))
    }

    fn call_or_assignment(&mut self) -> Parsed<()> {
        let mut target = self.suffixed()?;
        if let Expression::Multiple(call) = target {
            self.instruction(call).c = 0;
            return Ok(());
        }

        let mut targets = Vec::new();
        loop {
            if let Expression::Value(_) | Expression::Multiple(_) = target {
                return Err(self.error_near("syntax error"));
            }
            if !self.accept(",")? {
                break;
            }

            // Targets are assigned from the right, and in `t[i], i = ...` the index is the old `i`.
            if let Expression::Index(table, key) = target {
                target = Expression::Index(self.copy_if_local(table)?, self.copy_if_local(key)?);
            }
            targets.push(target);
            target = self.suffixed()?;
        }

        self.require("=")?;
        let first = self.function.free;
        let mut last = self.expression()?;
        if self.accept(",")? {
            self.push(last)?;
            last = self.list()?;
        } else if targets.is_empty() {
            return self.assign(target, last);
        }

        targets.push(target);
        self.push_until(last, first + targets.len() as u32)?;
        for (index, &target) in targets.iter().enumerate().rev() {
            self.assign(target, Expression::Value(first + index as u32))?;
        }
        Ok(())
    }

    fn copy_if_local(&mut self, operand: Operand) -> Parsed<Operand> {
        if operand < self.local_count() {
            self.push(Expression::Local(operand))
        } else {
            Ok(operand)
        }
    }

    fn assign(&mut self, target: Expression, value: Expression) -> Parsed<()> {
        let (op, a, b) = match target {
            Expression::Local(register) => {
                self.load(value, register);
                return Ok(());
            }
            Expression::Upvalue(index) => (Op::SetUpvalue, 0, index),
            Expression::Global(name) => (Op::SetGlobal, 0, name),
            Expression::Index(table, key) => (Op::SetIndex, table, key),
            _ => return Err(self.error_near("syntax error")),
        };
        let value = self.operand(value)?;
        if op == Op::SetIndex {
            self.record_origin(a);
        }
        self.emit(op, a, b, value);
        Ok(())
    }
}
