//! Tables: an array for the keys from 1, and a hash table in insertion order.
//!
//! The hash function is fixed, so a script can make keys collide. It pays for every probe.
//! Invariant: the key that follows the array has no value in the hash table.

use crate::heap::{Meter, Object, VALUE_BYTES};
use crate::{Library, Lua, Result, Table, Value};
use alloc::{vec, vec::Vec};
use core::{mem, ptr};

const NODE_BYTES: usize = 44;
/// Up to this many nodes form a single chain, which saves allocating buckets.
const SINGLE_CHAIN_MAX: usize = 8;
const CHAIN_END: u32 = u32::MAX;

/// A node whose value is nil stays until the next rehash, so that `next` can continue from its key.
struct Node {
    key: Value,
    value: Value,
    hash: u32,
    next: u32,
}

#[derive(Default)]
pub(crate) struct TableData {
    pub array: Vec<Value>,
    nodes: Vec<Node>,
    buckets: Vec<u32>,
    pub metatable: Option<Table>,
    /// Fields that are copied in on first use, so that a run pays only for those.
    lazy_fields: Option<&'static Library>,
    is_readonly: bool,
}

impl Object for TableData {
    const SLOT_BYTES: usize = 112;
    fn size(&self) -> usize {
        64 + VALUE_BYTES * self.array.capacity() + NODE_BYTES * self.nodes.capacity()
    }
}

impl TableData {
    pub(crate) fn references(&self) -> impl Iterator<Item = Value> {
        let nodes = self.nodes.iter().flat_map(|node| [node.key, node.value]);
        self.array
            .iter()
            .copied()
            .chain(nodes)
            .chain(self.metatable.map(Value::Table))
    }

    fn bucket(&self, hash: u32) -> usize {
        hash as usize & self.buckets.len().wrapping_sub(1)
    }

    fn chain(&self, hash: u32) -> u32 {
        let last = (self.nodes.len() as u32).checked_sub(1);
        self.buckets
            .get(self.bucket(hash))
            .copied()
            .or(last)
            .unwrap_or(CHAIN_END)
    }

    fn link(&mut self, key: Value, value: Value, hash: u32) {
        let next = self.chain(hash);
        let bucket = self.bucket(hash);
        if let Some(head) = self.buckets.get_mut(bucket) {
            *head = self.nodes.len() as u32;
        }
        self.nodes.push(Node {
            key,
            value,
            hash,
            next,
        });
    }

    fn rehash(&mut self, meter: &mut Meter) -> Result<()> {
        let live = self
            .nodes
            .iter()
            .filter(|node| !node.value.is_nil())
            .count();
        let capacity = (live + live / 2).max(4).next_power_of_two();
        meter.charge(2 * self.nodes.len())?;
        meter.allocate(NODE_BYTES * capacity)?;
        meter.allocated = meter
            .allocated
            .saturating_sub(NODE_BYTES * self.nodes.capacity());
        self.buckets = vec![
            CHAIN_END;
            if capacity > SINGLE_CHAIN_MAX {
                capacity
            } else {
                0
            }
        ];
        for node in mem::replace(&mut self.nodes, Vec::with_capacity(capacity)) {
            if !node.value.is_nil() {
                self.link(node.key, node.value, node.hash);
            }
        }
        Ok(())
    }
}

fn mix(word: u64) -> u32 {
    ((word ^ (word >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

/// FNV-1a.
pub(crate) fn hash_bytes(bytes: &[u8]) -> u32 {
    mix(bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    }))
}

/// A number for a value that does not depend on addresses.
pub(crate) fn identity(value: Value) -> u64 {
    match value {
        Value::Int(n) => n as u64,
        // Without the sign, because -0 equals 0.
        Value::Float(x) => x.abs().to_bits(),
        Value::Table(table) => 16 * table.0 as u64 + 16,
        Value::Closure(closure) => 16 * closure.0 as u64 + 8,
        Value::Native(native) => hash_bytes(native.name.as_bytes()).into(),
        _ => 0,
    }
}

/// Where the key would be in an array that is long enough.
#[inline]
fn array_index(key: Value) -> usize {
    match key {
        Value::Int(n) => (n as usize).wrapping_sub(1),
        _ => usize::MAX,
    }
}

impl Lua {
    pub fn table(&mut self, array_capacity: usize) -> Result<Table> {
        self.check_memory(array_capacity.saturating_mul(VALUE_BYTES))?;
        let data = TableData {
            array: Vec::with_capacity(array_capacity),
            ..TableData::default()
        };
        self.heap.tables.insert(&mut self.meter, data).map(Table)
    }

    /// The run's read-only table for a library.
    pub fn library(&mut self, library: &'static Library) -> Result<Table> {
        if let Some(entry) = self
            .libraries
            .iter()
            .find(|entry| ptr::eq(entry.0, library))
        {
            return Ok(entry.1);
        }
        let table = self.table(0)?;
        let data = &mut self.heap.tables[table.0];
        data.lazy_fields = Some(library);
        data.is_readonly = true;
        self.libraries.push((library, table));
        Ok(table)
    }

    #[inline]
    pub fn raw_equal(&mut self, a: Value, b: Value) -> Result<bool> {
        Ok(match (a, b) {
            (Value::Str(a), Value::Str(b)) if a != b => {
                self.charge_bytes(self.bytes(a).len().min(self.bytes(b).len()))?;
                self.bytes(a) == self.bytes(b)
            }
            (Value::Int(0), Value::Float(x)) | (Value::Float(x), Value::Int(0)) => x == 0.0,
            _ => a == b,
        })
    }

    #[inline]
    fn probe(
        &mut self,
        table: Table,
        hash: u32,
        is_key: impl Fn(&mut Self, Value) -> Result<bool>,
    ) -> Result<Option<usize>> {
        let mut index = self.heap.tables[table.0].chain(hash) as usize;
        while let Some(node) = self.heap.tables[table.0].nodes.get(index) {
            let key = node.key;
            let next = node.next;
            self.meter.charge(1)?;
            if node.hash == hash && is_key(self, key)? {
                return Ok(Some(index));
            }
            index = next as usize;
        }
        Ok(None)
    }

    /// Returns the key's node and hash.
    #[inline]
    fn find(&mut self, table: Table, key: Value) -> Result<(Option<usize>, u32)> {
        let hash = match key {
            Value::Str(text) => self.hash_str(text)?,
            _ => mix(identity(key)),
        };
        Ok((
            self.probe(table, hash, |lua, other| lua.raw_equal(key, other))?,
            hash,
        ))
    }

    #[inline]
    pub fn get(&mut self, table: Table, key: impl Into<Value>) -> Result<Value> {
        let key = key.into();
        self.charge(1)?;
        match self.heap.tables[table.0].array.get(array_index(key)) {
            Some(&value) => Ok(value),
            None => self.get_hashed(table, key),
        }
    }

    fn get_hashed(&mut self, table: Table, key: Value) -> Result<Value> {
        if let (Some(node), _) = self.find(table, key)? {
            return Ok(self.heap.tables[table.0].nodes[node].value);
        }
        let (Some(library), Value::Str(name)) = (self.heap.tables[table.0].lazy_fields, key) else {
            return Ok(Value::Nil);
        };
        self.charge(library.0.len() / 2)?;
        let Some(field) = library.field(self.bytes(name)) else {
            return Ok(Value::Nil);
        };
        let value = field.instantiate(self)?;
        self.store(table, key, value)?;
        Ok(value)
    }

    pub fn get_field(&mut self, table: Table, name: &str) -> Result<Value> {
        let name = name.as_bytes();
        self.charge(2 + name.len() / 4)?;
        let node = self.probe(table, hash_bytes(name), |lua, key| {
            Ok(matches!(key, Value::Str(key) if lua.bytes(key) == name))
        })?;
        let data = &self.heap.tables[table.0];
        if let Some(node) = node {
            return Ok(data.nodes[node].value);
        }
        let field = data.lazy_fields.and_then(|library| library.field(name));
        field.map_or(Ok(Value::Nil), |field| field.instantiate(self))
    }

    #[inline]
    pub(crate) fn check_writable(&mut self, table: Table) -> Result<()> {
        if self.heap.tables[table.0].is_readonly {
            return Err(self.error("Attempt to modify a readonly table"));
        }
        Ok(())
    }

    #[inline]
    pub fn set(
        &mut self,
        table: Table,
        key: impl Into<Value>,
        value: impl Into<Value>,
    ) -> Result<()> {
        self.check_writable(table)?;
        self.store(table, key.into(), value.into())
    }

    pub fn set_field(&mut self, table: Table, name: &str, value: impl Into<Value>) -> Result<()> {
        let key = self.string(name.as_bytes())?;
        self.set(table, key, value)
    }

    /// Like `set`, but also for a read-only table.
    pub(crate) fn store(&mut self, table: Table, key: Value, value: Value) -> Result<()> {
        self.charge(2)?;
        let index = array_index(key);
        let length = self.heap.tables[table.0].array.len();
        match key {
            _ if index < length || (index == length && !value.is_nil()) => {
                return self.store_item(table, index, value);
            }
            Value::Nil => return Err(self.error("table index is nil")),
            Value::Float(x) if x.is_nan() => return Err(self.error("table index is NaN")),
            _ => {}
        }
        let (node, hash) = self.find(table, key)?;
        let data = &mut self.heap.tables[table.0];
        if let Some(node) = node {
            data.nodes[node].value = value;
        } else if !value.is_nil() {
            if data.nodes.len() == data.nodes.capacity() {
                data.rehash(&mut self.meter)?;
            }
            data.link(key, value, hash);
        }
        Ok(())
    }

    /// Stores a value in the array or right behind it. The keys that then follow move out of the hash table.
    pub(crate) fn store_item(
        &mut self,
        table: Table,
        index: usize,
        mut value: Value,
    ) -> Result<()> {
        if let Some(item) = self.heap.tables[table.0].array.get_mut(index) {
            *item = value;
            return Ok(());
        }
        loop {
            let array = &mut self.heap.tables[table.0].array;
            if array.len() == array.capacity() {
                let more = array.len().max(4);
                self.meter.allocate(VALUE_BYTES * more)?;
                array.reserve_exact(more);
            }
            array.push(value);
            let following = Value::from(array.len() + 1);
            let (Some(node), _) = self.find(table, following)? else {
                return Ok(());
            };
            value = mem::take(&mut self.heap.tables[table.0].nodes[node].value);
            if value.is_nil() {
                return Ok(());
            }
        }
    }

    /// The `#` operator: an index that has a value, or 0, and that is followed by nil.
    pub fn length(&mut self, table: Table) -> Result<usize> {
        let array = &self.heap.tables[table.0].array;
        if array.last().is_none_or(|last| !last.is_nil()) {
            return Ok(array.len());
        }
        self.meter.charge(array.len().ilog2() as usize)?;
        // Not `partition_point`: with holes, its result could change with the Rust version.
        let mut present = 0;
        let mut absent = array.len();
        while present + 1 < absent {
            let middle = usize::midpoint(present, absent);
            if array[middle - 1].is_nil() {
                absent = middle
            } else {
                present = middle
            }
        }
        Ok(present)
    }

    /// The entry after `key`, or the first one if that is nil.
    pub fn next(&mut self, table: Table, key: Value) -> Result<Option<(Value, Value)>> {
        if let Some(library) = self.heap.tables[table.0].lazy_fields {
            for field in library.0 {
                let name = self.string(field.name.as_bytes())?;
                self.get(table, name)?;
            }
            self.heap.tables[table.0].lazy_fields = None;
        }

        let length = self.heap.tables[table.0].array.len();
        let start = if key.is_nil() {
            0
        } else if array_index(key) < length {
            array_index(key) + 1
        } else if let (Some(node), _) = self.find(table, key)? {
            length + node + 1
        } else {
            return Err(self.error_at(0, b"invalid key to 'next'"));
        };

        let data = &self.heap.tables[table.0];
        for position in start..length + data.nodes.len() {
            self.meter.charge(1)?;
            let (key, value) = match position.checked_sub(length) {
                Some(node) => (data.nodes[node].key, data.nodes[node].value),
                None => ((position + 1).into(), data.array[position]),
            };
            if !value.is_nil() {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}
