//! A linearizability checker for register histories, independent of Raft.
//!
//! Each operation must appear to take effect at one instant between its call and its return. The checker tries every
//! order consistent with those times, and skips states that it has already visited (Wing and Gong; Lowe).

use std::collections::HashSet;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegisterAction {
    Read,
    Write(u64),
    /// Writes `new` if the value is `old`.
    Swap {
        old: u64,
        new: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegisterResult {
    Value(u64),
    Written,
    Swapped(bool),
}

#[derive(Clone, Copy, Debug)]
pub struct Operation {
    pub action: RegisterAction,
    pub called: u64,
    /// The return time and result. An unanswered operation may take effect at any later time, or never.
    pub returned: Option<(u64, RegisterResult)>,
}

/// Maximum number of operations in one history.
pub const OPERATIONS_MAX: usize = 64;

pub fn apply(value: u64, action: RegisterAction) -> (u64, RegisterResult) {
    match action {
        RegisterAction::Read => (value, RegisterResult::Value(value)),
        RegisterAction::Write(new) => (new, RegisterResult::Written),
        RegisterAction::Swap { old, new } if old == value => (new, RegisterResult::Swapped(true)),
        RegisterAction::Swap { .. } => (value, RegisterResult::Swapped(false)),
    }
}

/// Whether the history is linearizable, for a register that starts at 0.
pub fn is_linearizable(operations: &[Operation]) -> bool {
    assert!(operations.len() <= OPERATIONS_MAX);
    let is_answered = |at: &usize| operations[*at].returned.is_some();
    let answered = (0..operations.len())
        .filter(is_answered)
        .fold(0, |set, at| set | 1u64 << at);
    let mut open = vec![(0u64, 0u64)];
    let mut seen = HashSet::new();
    while let Some((done, value)) = open.pop() {
        if done & answered == answered {
            return true;
        }
        let is_left = |at: &usize| done & 1 << at == 0;
        let left = || (0..operations.len()).filter(is_left);
        // An operation can come next only if no other remaining operation returned before it was called.
        let ends = left().filter_map(|at| operations[at].returned);
        let first_end = ends.map(|(end, _)| end).min().unwrap_or(u64::MAX);
        for at in left().filter(|at| operations[*at].called <= first_end) {
            let (after, answer) = apply(value, operations[at].action);
            let is_right = operations[at].returned.is_none_or(|(_, it)| it == answer);
            let state = (done | 1 << at, after);
            if is_right && seen.insert(state) {
                open.push(state);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    fn operation(
        action: RegisterAction,
        called: u64,
        returned: u64,
        answer: RegisterResult,
    ) -> Operation {
        let returned = Some((returned, answer));
        Operation {
            action,
            called,
            returned,
        }
    }

    fn write(value: u64, called: u64, returned: u64) -> Operation {
        operation(
            RegisterAction::Write(value),
            called,
            returned,
            RegisterResult::Written,
        )
    }

    fn read(value: u64, called: u64, returned: u64) -> Operation {
        operation(
            RegisterAction::Read,
            called,
            returned,
            RegisterResult::Value(value),
        )
    }

    #[test]
    fn wrong_histories_are_found() {
        let stale_read = [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)];
        let lost_write = [write(1, 0, 1), read(0, 2, 3)];
        let back_in_time = [write(1, 0, 9), read(1, 1, 2), read(0, 3, 4)];
        let invented = [write(1, 0, 1), read(7, 2, 3)];
        let old = 0;
        let new = 5;
        let swap = |at| {
            operation(
                RegisterAction::Swap { old, new },
                at,
                at + 9,
                RegisterResult::Swapped(true),
            )
        };
        let won_twice = [swap(0), swap(1)];
        for history in [
            &stale_read[..],
            &lost_write,
            &back_in_time,
            &invented,
            &won_twice,
        ] {
            assert!(!is_linearizable(history), "{history:?}");
        }
    }

    #[test]
    fn right_histories_pass() {
        let overlapping = [write(1, 0, 9), read(0, 1, 2), read(1, 3, 4)];
        let mut unanswered = [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5), read(2, 6, 7)];
        unanswered[1].returned = None;
        assert!(is_linearizable(&overlapping));
        assert!(is_linearizable(&unanswered));
    }

    /// Brute-force reference: tries every permutation.
    fn try_all(operations: &[Operation], order: &mut Vec<usize>) -> bool {
        if order.len() == operations.len() {
            let mut value = 0;
            let is_possible = |(at, index): (usize, &usize)| {
                let later = &order[at + 1..];
                let end = |index: usize| operations[index].returned.unwrap().0;
                later
                    .iter()
                    .all(|other| end(*other) >= operations[*index].called)
            };
            return order.iter().enumerate().all(is_possible)
                && order.iter().all(|index| {
                    let (after, answer) = apply(value, operations[*index].action);
                    value = after;
                    operations[*index].returned.unwrap().1 == answer
                });
        }
        (0..operations.len()).any(|next| {
            let is_new = !order.contains(&next);
            is_new && {
                order.push(next);
                let is_right = try_all(operations, order);
                order.pop();
                is_right
            }
        })
    }

    #[test]
    fn it_agrees_with_trying_every_order() {
        let mut prng = Prng::new(5);
        let mut right = 0;
        for _ in 0..3_000 {
            let operations: Vec<_> = (0..5)
                .map(|_| {
                    let called = prng.below(12);
                    let returned = called + prng.below(6);
                    let value = prng.below(3);
                    match prng.below(2) {
                        0 => write(value, called, returned),
                        _ => read(value, called, returned),
                    }
                })
                .collect();
            let expected = try_all(&operations, &mut Vec::new());
            assert_eq!(is_linearizable(&operations), expected, "{operations:?}");
            right += usize::from(expected);
        }
        assert!((300..2_700).contains(&right), "{right} of 3,000 were right");
    }
}
