//! The spans of a trace in their order, each behind the one that caused it.
//!
//! Clocks of different nodes count from different boots. What a node did for another one lies in the middle of the time
//! in which that one waited, so that both ways take the same; all else that it did keeps its distance to that.

use crate::cluster::traces::Known;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::span::SpanId;
use rayos_base::time::{Duration, Instant};

/// A span with its place in the trace.
pub struct Placed<'a> {
    pub span: &'a Known,
    pub depth: usize,
    /// From the start of the trace.
    pub start: Duration,
}

impl Placed<'_> {
    pub fn duration(&self) -> Option<Duration> {
        Some(self.span.end?.since(self.span.start))
    }

    /// One that goes on has no end yet.
    pub fn end(&self) -> Duration {
        self.start.plus(self.duration().unwrap_or_default())
    }
}

/// One that is to be placed: its depth, and its cause with the start of that.
type Next<'a> = (&'a Known, usize, Option<(i128, &'a Known)>);

#[derive(Default)]
struct Tree<'a> {
    parts: BTreeMap<SpanId, Vec<&'a Known>>,
    /// What is added to a node's time, to have that of the trace.
    clocks: BTreeMap<u8, i128>,
}

/// Orders what the nodes have told; what is told twice or causes itself is left out.
pub fn arrange(spans: &[Known]) -> Vec<Placed<'_>> {
    let mut by_id = BTreeMap::new();
    for span in spans {
        by_id.entry(span.id).or_insert(span);
    }
    let mut tree = Tree::default();
    let mut next: Vec<Next<'_>> = Vec::new();
    for span in by_id.values().copied() {
        match span.parent.filter(|parent| by_id.contains_key(parent)) {
            Some(parent) => tree.parts.entry(parent).or_default().push(span),
            None => next.push((span, 0, None)),
        }
    }
    // The request itself comes first, then what is left of others; the last one is taken first.
    next.sort_by_key(|(root, ..)| Reverse((root.parent.is_some(), root.start)));
    let mut placed = Vec::new();
    while let Some(span) = next.pop() {
        placed.push(tree.place(span, &mut next));
    }
    let first = placed.iter().map(|(start, ..)| *start).min();
    let placed = placed.into_iter().map(|(start, depth, span)| {
        let since = start - first.unwrap_or_default();
        let start = Duration::from_nanos(u64::try_from(since).unwrap_or(u64::MAX));
        Placed { span, depth, start }
    });
    placed.collect()
}

impl<'a> Tree<'a> {
    /// Finds out when it began by the clock of the trace, and whose turn is next.
    fn place(
        &mut self,
        (span, depth, cause): Next<'a>,
        next: &mut Vec<Next<'a>>,
    ) -> (i128, usize, &'a Known) {
        let clock = *self.clocks.entry(span.node).or_insert_with(|| {
            let (start, waited) = cause.map_or((0, 0), |(start, cause)| (start, length(cause)));
            start + (waited - length(span)).max(0) / 2 - nanos(span.start)
        });
        let start = nanos(span.start) + clock;
        let mut parts = self.parts.remove(&span.id).unwrap_or_default();
        parts.sort_by_key(|part| {
            let clock = self.clocks.get(&part.node);
            Reverse(clock.map_or(start, |clock| nanos(part.start) + clock))
        });
        let parts = parts.into_iter();
        next.extend(parts.map(|part| (part, depth + 1, Some((start, span)))));
        (start, depth, span)
    }
}

fn nanos(at: Instant) -> i128 {
    at.as_nanos().into()
}

fn length(span: &Known) -> i128 {
    span.end.map_or(0, |end| nanos(end) - nanos(span.start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::span::Kind;

    fn id(number: u8) -> Option<SpanId> {
        SpanId::new([0, 0, 0, 0, 0, 0, 0, number])
    }

    fn known(node: u8, (number, parent): (u8, u8), (start, end): (u64, u64)) -> Known {
        Known {
            node,
            id: id(number).unwrap(),
            parent: id(parent),
            name: "part".into(),
            kind: Kind::Internal,
            start: Instant::from_nanos(start),
            end: Some(Instant::from_nanos(end)),
            error: None,
            attributes: Vec::new(),
            events: Vec::new(),
        }
    }

    fn shown(spans: &[Known]) -> Vec<(u8, usize, u64)> {
        let placed = arrange(spans);
        let last = |placed: &Placed<'_>| placed.span.id.bytes()[7];
        let shown = placed
            .iter()
            .map(|it| (last(it), it.depth, it.start.as_nanos()));
        shown.collect()
    }

    #[test]
    fn what_another_node_did_lies_in_the_middle_of_the_time_that_it_was_waited_for() {
        let spans = [
            // Node 2 was started long after node 1.
            known(2, (4, 3), (26, 30)),
            known(2, (3, 2), (20, 60)),
            known(1, (1, 0), (1000, 1100)),
            known(1, (2, 1), (1010, 1090)),
            // Its clock is known by now.
            known(1, (5, 3), (1040, 1045)),
        ];
        let expected = [(1, 0, 0), (2, 1, 10), (3, 2, 30), (4, 3, 36), (5, 3, 40)];
        assert_eq!(shown(&spans), expected);
    }

    #[test]
    fn parts_without_a_cause_and_circles_do_no_harm() {
        let lost = known(1, (7, 9), (5, 6));
        let (one, other) = (known(1, (1, 2), (0, 1)), known(1, (2, 1), (0, 1)));
        assert_eq!(shown(&[lost.clone(), one, other, lost]), [(7, 0, 0)]);
        assert_eq!(shown(&[]), []);
    }
}
