//! Checks that a history of list transactions is strictly serializable.
//!
//! As in Elle (Kingsbury and Alvaro, 2020), every appended value is unique, so the longest read of a list shows the order
//! of its writes. That gives the dependencies between transactions, which must have no cycle. With one step per
//! transaction this is linearizability. The history must end with a read of every list.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub enum Step {
    Append(u64, i64),
    Read(u64, Vec<i64>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionOutcome {
    Committed(u64),
    Aborted,
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Transaction {
    pub called: u64,
    pub steps: Vec<Step>,
    pub end: TransactionOutcome,
}

/// Isolation anomalies, in Adya's terminology.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Anomaly {
    Invented,
    Duplicate,
    /// A list was read twice, and neither result is a prefix of the other.
    Diverged,
    Lost,
    /// A transaction does not see its own writes in the order in which it made them.
    Internal,
    /// G1a: a transaction read a value that an aborted transaction wrote.
    AbortedRead,
    /// G0: a cycle of write-write dependencies.
    WriteCycle,
    /// G1c: a cycle of write-write and write-read dependencies.
    ReadCycle,
    /// G2, which includes read skew, write skew and intermediate reads.
    AntiDependencyCycle,
    /// The history is serialisable, but only in an order that contradicts real time.
    Stale,
}

/// Source, target, and the first `Anomaly` whose cycle check includes this edge.
type Edge = (usize, usize, Anomaly);

pub fn check_history(history: &[Transaction]) -> Result<(), Anomaly> {
    let mut edges = dependencies(history)?;
    // Adding a graph node per start or commit time keeps the number of real-time edges linear.
    let mut moments = Vec::new();
    for (index, transaction) in history.iter().enumerate() {
        moments.push((transaction.called, false, index));
        if let TransactionOutcome::Committed(at) = transaction.end {
            moments.push((at, true, index));
        }
    }
    moments.sort_unstable();
    for (node, (_, is_end, index)) in (history.len()..).zip(moments) {
        let (from, to) = if is_end { (index, node) } else { (node, index) };
        edges.extend([(from, to, Anomaly::Stale), (node, node + 1, Anomaly::Stale)]);
    }
    let kinds = [
        Anomaly::WriteCycle,
        Anomaly::ReadCycle,
        Anomaly::AntiDependencyCycle,
        Anomaly::Stale,
    ];
    kinds
        .into_iter()
        .try_for_each(|kind| is_acyclic(3 * history.len() + 1, &edges, kind).ok_or(kind))
}

fn dependencies(history: &[Transaction]) -> Result<Vec<Edge>, Anomaly> {
    let is_committed =
        |index: usize| matches!(history[index].end, TransactionOutcome::Committed(_));
    let mut writers = BTreeMap::new();
    let mut reads = Vec::new();
    for (index, transaction) in history.iter().enumerate() {
        for (at, step) in transaction.steps.iter().enumerate() {
            match step {
                Step::Append(key, value) => drop(writers.insert((*key, *value), (index, at))),
                Step::Read(key, list) if is_committed(index) => {
                    reads.push((*key, list, (index, at)))
                }
                Step::Read(..) => {}
            }
        }
    }

    reads.sort_by_key(|(_, list, _)| list.len());
    let longest: BTreeMap<_, _> = reads.iter().map(|(key, list, _)| (*key, *list)).collect();

    let mut edges = Vec::new();
    let mut seen = BTreeSet::new();
    let mut order = |from: (usize, usize), to: (usize, usize), kind| {
        edges.extend((from.0 != to.0).then_some((from.0, to.0, kind)));
        (from.0 != to.0 || from < to).ok_or(Anomaly::Internal)
    };

    // The longest list that was read from a key gives the order of its writes.
    for (key, list) in &longest {
        let mut before = None;
        for value in *list {
            let writer = *writers.get(&(*key, *value)).ok_or(Anomaly::Invented)?;
            seen.insert(writer).ok_or(Anomaly::Duplicate)?;
            (history[writer.0].end != TransactionOutcome::Aborted).ok_or(Anomaly::AbortedRead)?;
            if let Some(before) = before.replace(writer) {
                order(before, writer, Anomaly::WriteCycle)?;
            }
        }
    }

    // A read follows the last write that it saw, and precedes the first write that it missed.
    for (key, list, reader) in reads {
        longest[&key].starts_with(list).ok_or(Anomaly::Diverged)?;
        if let Some(last) = list.last() {
            order(writers[&(key, *last)], reader, Anomaly::ReadCycle)?;
        }
        if let Some(next) = longest[&key].get(list.len()) {
            order(reader, writers[&(key, *next)], Anomaly::AntiDependencyCycle)?;
        }
    }

    // Every write of a transaction that took effect must have been read.
    for writer in writers.values() {
        let has_run = is_committed(writer.0)
            || seen
                .range((writer.0, 0)..(writer.0 + 1, 0))
                .next()
                .is_some();
        (!has_run || seen.contains(writer)).ok_or(Anomaly::Lost)?;
    }

    Ok(edges)
}

/// Checks for cycles with Kahn's algorithm, which repeatedly removes nodes that have no predecessors.
fn is_acyclic(nodes: usize, edges: &[Edge], kind: Anomaly) -> bool {
    let mut successors = vec![Vec::new(); nodes];
    let mut waiting = vec![0; nodes];
    for (from, to, _) in edges.iter().filter(|edge| edge.2 <= kind) {
        successors[*from].push(*to);
        waiting[*to] += 1;
    }
    let mut free: Vec<_> = (0..nodes).filter(|node| waiting[*node] == 0).collect();
    while let Some(node) = free.pop() {
        for next in &successors[node] {
            waiting[*next] -= 1;
            free.extend((waiting[*next] == 0).then_some(*next));
        }
    }
    waiting.iter().all(|count| *count == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a history. `x+1` appends and `x=12` reads. `|` separates concurrent transactions, and `;` sequential
    /// ones. `!` marks an abort, and `?` a missing answer.
    fn history(text: &str) -> Vec<Transaction> {
        let step = |word: &str| match word.as_bytes() {
            [key, b'+', value] => Some(Step::Append((*key).into(), (*value).into())),
            [key, b'=', list @ ..] => Some(Step::Read(
                (*key).into(),
                list.iter().map(|it| (*it).into()).collect(),
            )),
            _ => None,
        };
        let all = (0..)
            .zip(text.split(';'))
            .flat_map(|(time, all)| all.split('|').map(move |it| (2 * time, it)));
        all.map(|(called, text)| Transaction {
            called,
            steps: text.split(' ').filter_map(step).collect(),
            end: match text.trim().chars().last() {
                Some('!') => TransactionOutcome::Aborted,
                Some('?') => TransactionOutcome::Unknown,
                _ => TransactionOutcome::Committed(called + 1),
            },
        })
        .collect()
    }

    #[test]
    fn known_anomalies_are_found_and_named() {
        for (text, expected) in [
            ("x+1 y+1 | x=1 y+2 | x= ; x=1 y=12", None),
            ("x+1 ? | x+2 ? | x+3 ! ; x= ; x=2", None),
            ("x=7", Some(Anomaly::Invented)),
            ("x+1 ; x=11", Some(Anomaly::Duplicate)),
            ("x+1 | x+2 | x=2 ; x=12", Some(Anomaly::Diverged)),
            ("x= x+1 | x= x+2 ; x=2", Some(Anomaly::Lost)),
            ("x+1 y+1 ? ; x=1 y=", Some(Anomaly::Lost)),
            ("x+1 x= ; x=1", Some(Anomaly::Internal)),
            ("x+1 ! | x=1", Some(Anomaly::AbortedRead)),
            ("x+1 y+1 | x+2 y+2 ; x=12 y=21", Some(Anomaly::WriteCycle)),
            ("x+1 y=2 | y+2 x=1", Some(Anomaly::ReadCycle)),
            ("x+1 x+2 | x=1 ; x=12", Some(Anomaly::AntiDependencyCycle)),
            ("x+1 y+1 | x= y=1 ; x=1", Some(Anomaly::AntiDependencyCycle)),
            (
                "x= y+1 | y= x+1 ; x=1 y=1",
                Some(Anomaly::AntiDependencyCycle),
            ),
            ("x+1 ; x= ; x=1", Some(Anomaly::Stale)),
        ] {
            assert_eq!(check_history(&history(text)).err(), expected, "{text}");
        }
    }
}
