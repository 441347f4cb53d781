//! The heap: arenas, fuel and memory accounting, and garbage collection.
//!
//! Sizes are written as numbers, not `size_of`, because nodes that run different builds must agree on them.

use crate::table::{TableData, hash_bytes};
use crate::{Chunk, Closure, Lua, LuaError, Native, Result, RunLimits, Str, Value};
use alloc::{sync::Arc, vec::Vec};
use core::{
    mem,
    ops::{Index, IndexMut},
};

/// String handles from this one on name constants of the run's chunk, which a run therefore need not copy.
pub(crate) const FIRST_CHUNK_STRING: usize = 1 << 48;
pub(crate) const VALUE_BYTES: usize = 16;
/// A run that allocates less than this never collects.
const GARBAGE_BYTES: usize = 128 << 10;

pub(crate) struct Meter {
    pub limits: RunLimits,
    pub fuel_used: u64,
    /// The dispatch loop stops at this much fuel. Whatever needs its attention sets this to 0.
    pub interrupt_at: u64,
    /// Bytes of objects, live or not.
    pub allocated: usize,
    /// Bytes that are held until the run ends: arenas, stacks and loaded code.
    reserved: usize,
    pub collect_at: usize,
}

impl Meter {
    pub(crate) fn new(limits: RunLimits) -> Self {
        Self {
            limits,
            fuel_used: 0,
            interrupt_at: 0,
            allocated: 0,
            reserved: 0,
            collect_at: GARBAGE_BYTES.min(limits.memory / 4),
        }
    }

    #[inline]
    pub(crate) fn charge(&mut self, fuel: usize) -> Result<()> {
        self.fuel_used = self.fuel_used.saturating_add(fuel as u64);
        if self.fuel_used < self.limits.fuel {
            Ok(())
        } else {
            Err(LuaError::OutOfFuel)
        }
    }

    pub(crate) fn used(&self) -> usize {
        self.allocated + self.reserved
    }

    fn room(&self) -> usize {
        self.limits.memory.saturating_sub(self.used())
    }

    pub(crate) fn check(&self, size: usize) -> Result<()> {
        if size <= self.room() {
            Ok(())
        } else {
            Err(LuaError::OutOfMemory)
        }
    }

    /// Accounts for allocating, filling and freeing `size` bytes of an object.
    pub(crate) fn allocate(&mut self, size: usize) -> Result<()> {
        self.check(size)?;
        self.allocated += size;
        if self.allocated > self.collect_at {
            self.interrupt_at = 0;
        }
        self.charge(8 + size / 16)
    }

    fn reserve(&mut self, size: usize) -> Result<()> {
        self.check(size)?;
        self.reserved += size;
        self.charge(size / 16)
    }

    /// Makes room for `count` items in a vector that never shrinks.
    #[inline]
    pub(crate) fn grow<T>(
        &mut self,
        items: &mut Vec<T>,
        count: usize,
        item_bytes: usize,
    ) -> Result<()> {
        if count > items.capacity() {
            let capacity = count + count / 2 + 512 / item_bytes;
            self.reserve((capacity - items.capacity()) * item_bytes)?;
            items.reserve_exact(capacity - items.len());
        }
        Ok(())
    }
}

/// What an arena holds. A free slot holds the default, so a stale handle finds a valid object.
pub(crate) trait Object: Default {
    const SLOT_BYTES: usize;
    /// The bytes outside the slot, with the allocator's overhead. Never 0, so that all garbage leads to a collection.
    fn size(&self) -> usize;
}

#[derive(Default)]
pub(crate) struct Arena<T> {
    slots: Vec<T>,
    free: Vec<usize>,
    marks: Vec<bool>,
}

impl<T: Object> Arena<T> {
    pub(crate) fn insert(&mut self, meter: &mut Meter, object: T) -> Result<usize> {
        meter.allocate(object.size())?;
        if let Some(slot) = self.free.pop() {
            self.slots[slot] = object;
            return Ok(slot);
        }
        let slot = self.slots.len();
        meter.grow(&mut self.slots, slot + 1, T::SLOT_BYTES)?;
        self.slots.push(object);
        Ok(slot)
    }

    /// Returns whether the mark is new.
    fn mark(&mut self, slot: usize) -> bool {
        self.marks.resize(self.slots.len(), false);
        self.marks
            .get_mut(slot)
            .is_some_and(|mark| !mem::replace(mark, true))
    }

    /// Frees what is not marked, and counts the rest.
    fn sweep(&mut self, meter: &mut Meter) -> Result<()> {
        self.free.clear();
        for (slot, object) in self.slots.iter_mut().enumerate().rev() {
            if self.marks.get_mut(slot).is_some_and(mem::take) {
                meter.allocated += object.size();
            } else {
                *object = T::default();
                self.free.push(slot);
            }
        }
        meter.charge(8 + 2 * self.slots.len())
    }
}

impl<T> Index<usize> for Arena<T> {
    type Output = T;
    fn index(&self, slot: usize) -> &T {
        &self.slots[slot]
    }
}

impl<T> IndexMut<usize> for Arena<T> {
    fn index_mut(&mut self, slot: usize) -> &mut T {
        &mut self.slots[slot]
    }
}

#[derive(Clone, Default)]
pub(crate) struct Text {
    pub bytes: Option<Arc<[u8]>>,
    /// Constants have one. Other strings get it when they are first used as a key.
    pub hash: Option<u32>,
}

impl Text {
    pub(crate) fn bytes(&self) -> &[u8] {
        self.bytes.as_deref().unwrap_or_default()
    }
}

impl Object for Text {
    const SLOT_BYTES: usize = 32;
    fn size(&self) -> usize {
        32 + self.bytes().len()
    }
}

#[derive(Default)]
pub(crate) struct ClosureData {
    pub code: Option<Code>,
    pub upvalues: Vec<usize>,
}

#[derive(Clone, Copy)]
pub(crate) enum Code {
    Lua { chunk: usize, prototype: usize },
    Native(&'static Native),
}

impl Object for ClosureData {
    const SLOT_BYTES: usize = 56;
    fn size(&self) -> usize {
        32 + 8 * self.upvalues.len()
    }
}

/// A captured variable. It lives in a stack slot until its scope ends.
#[derive(Default)]
pub(crate) struct Upvalue {
    pub slot: Option<usize>,
    pub value: Value,
}

impl Object for Upvalue {
    const SLOT_BYTES: usize = 40;
    fn size(&self) -> usize {
        24
    }
}

#[derive(Default)]
pub(crate) struct Heap {
    strings: Arena<Text>,
    pub tables: Arena<TableData>,
    pub closures: Arena<ClosureData>,
    pub upvalues: Arena<Upvalue>,
    /// Marked objects whose contents are not marked yet.
    gray: Vec<Value>,
}

impl Heap {
    /// Returns how many values it looked at.
    fn mark(&mut self, values: impl IntoIterator<Item = Value>) -> usize {
        let mut count = 0;
        for value in values {
            count += 1;
            match value {
                Value::Str(text) => _ = self.strings.mark(text.0),
                Value::Table(table) if self.tables.mark(table.0) => self.gray.push(value),
                Value::Closure(closure) if self.closures.mark(closure.0) => self.gray.push(value),
                _ => {}
            }
        }
        count
    }

    fn propagate_marks(&mut self) -> usize {
        let mut work = 0;
        while let Some(value) = self.gray.pop() {
            work += 4;
            if let Value::Table(table) = value {
                let data = mem::take(&mut self.tables[table.0]);
                work += self.mark(data.references());
                self.tables[table.0] = data;
            } else if let Value::Closure(closure) = value {
                for index in 0..self.closures[closure.0].upvalues.len() {
                    let upvalue = self.closures[closure.0].upvalues[index];
                    self.upvalues.mark(upvalue);
                    work += self.mark([self.upvalues[upvalue].value]);
                }
            }
        }
        work
    }
}

impl Lua {
    pub(crate) fn collect(&mut self) -> Result<()> {
        let heap = &mut self.heap;
        let meter = &mut self.meter;
        self.stack[self.top.max(self.frame.end)..].fill(Value::Nil);
        let mut work = heap.mark(self.stack.iter().copied());
        work += heap.mark(
            self.libraries
                .iter()
                .map(|entry| entry.1)
                .chain(self.registry)
                .map(Value::Table),
        );
        for chunk in &self.chunks[1..] {
            work += heap.mark(chunk.constants.iter().copied());
        }
        for &(_, upvalue) in &self.open_upvalues {
            heap.upvalues.mark(upvalue);
        }
        work += heap.propagate_marks();
        meter.allocated = 0;
        heap.strings.sweep(meter)?;
        heap.tables.sweep(meter)?;
        heap.closures.sweep(meter)?;
        heap.upvalues.sweep(meter)?;
        // An allocation cannot collect, so garbage may take only a part of what is left.
        let garbage = GARBAGE_BYTES + meter.allocated + meter.reserved / 8;
        meter.collect_at = meter.allocated + garbage.min(meter.room() / 4);
        meter.charge(work)
    }

    pub fn string(&mut self, bytes: &[u8]) -> Result<Value> {
        self.new_str(bytes).map(Value::Str)
    }

    pub(crate) fn new_str(&mut self, bytes: &[u8]) -> Result<Str> {
        self.check_memory(bytes.len())?;
        let text = Text {
            bytes: Some(bytes.into()),
            hash: None,
        };
        self.heap.strings.insert(&mut self.meter, text).map(Str)
    }

    #[inline]
    fn text(&self, text: Str) -> &Text {
        match text.0.checked_sub(FIRST_CHUNK_STRING) {
            Some(index) => &self.chunks[0].strings[index],
            None => &self.heap.strings[text.0],
        }
    }

    #[inline]
    pub fn bytes(&self, text: Str) -> &[u8] {
        self.text(text).bytes()
    }

    /// The bytes of a string, without a borrow or a copy.
    pub fn share(&self, text: Str) -> Arc<[u8]> {
        self.text(text).bytes.clone().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn hash_str(&mut self, text: Str) -> Result<u32> {
        if let Some(hash) = self.text(text).hash {
            return Ok(hash);
        }
        let text = &mut self.heap.strings[text.0];
        self.meter.charge(2 + text.bytes().len() / 4)?;
        Ok(*text.hash.insert(hash_bytes(text.bytes())))
    }

    pub(crate) fn closure(&mut self, code: Code, upvalues: Vec<usize>) -> Result<Value> {
        let data = ClosureData {
            code: Some(code),
            upvalues,
        };
        let slot = self.heap.closures.insert(&mut self.meter, data)?;
        Ok(Value::Closure(Closure(slot)))
    }

    pub(crate) fn main_of(&mut self, chunk: usize) -> Result<Value> {
        let prototype = self.chunks[chunk].prototypes.len() - 1;
        self.closure(Code::Lua { chunk, prototype }, Vec::new())
    }

    /// Adds a chunk to the run, with its strings moved to the heap, and returns it as a function.
    pub(crate) fn load(&mut self, mut chunk: Chunk) -> Result<Value> {
        let strings = mem::take(&mut chunk.strings);
        self.meter.reserve(chunk.size())?;
        for constant in &mut chunk.constants {
            if let Value::Str(Str(handle)) = constant {
                let text = strings[*handle - FIRST_CHUNK_STRING].clone();
                *handle = self.heap.strings.insert(&mut self.meter, text)?;
            }
        }
        self.chunks.push(Arc::new(chunk));
        self.main_of(self.chunks.len() - 1)
    }
}
