//! A linearisability checker for registers with unique written values.
//!
//! A write and the reads of its value form a group, which must be contiguous in the linear order. Group A must precede
//! group B if an operation of A ends before an operation of B starts. It is enough to check that no two groups must
//! each precede the other (Gibbons and Korach, 1997).

use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct History {
    clock: u64,
    /// The groups of operations, keyed by register and then by value. Each entry holds the earliest end time and the
    /// latest start time in the group.
    groups: BTreeMap<u64, BTreeMap<u64, (u64, u64)>>,
    invented: Option<(u64, u64)>,
    pub operations: u64,
}

impl History {
    pub(crate) const fn now(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Returns the groups of a register. Every register starts with the value 0.
    fn register(&mut self, register: u64) -> &mut BTreeMap<u64, (u64, u64)> {
        self.groups
            .entry(register)
            .or_insert_with(|| [(0, (0, 0))].into())
    }

    /// Records the start of a write. `value` also serves as the start time. A write that never completes may take
    /// effect at any later time.
    pub(crate) fn begin_write(&mut self, register: u64, value: u64) {
        self.register(register).insert(value, (u64::MAX, value));
    }

    /// Records a completed write or read of `value`.
    pub(crate) fn record(&mut self, register: u64, value: u64, start: u64, end: u64) {
        self.operations += 1;
        match self.register(register).get_mut(&value) {
            Some(group) => *group = (group.0.min(end), group.1.max(start)),
            None => self.invented = Some((register, value)),
        }
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some((register, value)) = self.invented {
            return Err(format!("register {register}: nobody wrote {value}"));
        }
        for (register, groups) in &self.groups {
            for (value, one) in groups {
                if let Some(other) = groups
                    .range(..value)
                    .find(|(_, other)| one.0 < other.1 && other.0 < one.1)
                {
                    return Err(format!(
                        "register {register}: no order for {other:?} and {:?}",
                        (value, one)
                    ));
                }
            }
        }
        Ok(())
    }
}

#[test]
fn an_old_value_is_illegal_once_the_new_one_was_read() {
    for (start, is_allowed) in [(3, true), (5, false)] {
        let mut history = History::default();
        history.begin_write(7, 1);
        history.record(7, 1, 2, 4);
        history.record(7, 0, start, 6);
        assert_eq!(history.check().is_ok(), is_allowed);
    }
}
