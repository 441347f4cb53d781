//! Orders a trace's spans depth-first, and aligns their clocks.
//!
//! Each node's clock counts from its own boot. A node's first span is centred in its parent, assuming equal latency in
//! both directions; the node's other spans use the same offset.

use crate::cluster::traces::NodeSpan;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::span::SpanId;
use rayos_base::time::{Duration, Instant};

/// A span with its position in the trace.
pub struct AlignedSpan<'a> {
    pub span: &'a NodeSpan,
    pub depth: usize,
    /// From the start of the trace.
    pub start: Duration,
}

impl AlignedSpan<'_> {
    pub fn duration(&self) -> Option<Duration> {
        Some(self.span.end?.since(self.span.start))
    }

    /// The span's end, or its start if it is still open.
    pub fn end(&self) -> Duration {
        self.start.plus(self.duration().unwrap_or_default())
    }
}

/// A span to align, with its depth, and its parent's start and span.
type Next<'a> = (&'a NodeSpan, usize, Option<(i128, &'a NodeSpan)>);

#[derive(Default)]
struct Tree<'a> {
    children: BTreeMap<SpanId, Vec<&'a NodeSpan>>,
    /// The offset from each node's clock to the trace's.
    offsets: BTreeMap<u8, i128>,
}

/// Orders the spans reported by the nodes, omitting duplicates and cycles.
pub fn arrange(spans: &[NodeSpan]) -> Vec<AlignedSpan<'_>> {
    let mut by_id = BTreeMap::new();
    for span in spans {
        by_id.entry(span.id).or_insert(span);
    }
    let mut tree = Tree::default();
    let mut next: Vec<Next<'_>> = Vec::new();
    for span in by_id.values().copied() {
        match span.parent.filter(|parent| by_id.contains_key(parent)) {
            Some(parent) => tree.children.entry(parent).or_default().push(span),
            None => next.push((span, 0, None)),
        }
    }
    // The root request first, then orphans; reversed because `next` is a stack.
    next.sort_by_key(|(root, ..)| Reverse((root.parent.is_some(), root.start)));
    let mut aligned = Vec::new();
    while let Some(span) = next.pop() {
        aligned.push(tree.align(span, &mut next));
    }
    let first = aligned.iter().map(|(start, ..)| *start).min();
    let aligned = aligned.into_iter().map(|(start, depth, span)| {
        let since = start - first.unwrap_or_default();
        let start = Duration::from_nanos(u64::try_from(since).unwrap_or(u64::MAX));
        AlignedSpan { span, depth, start }
    });
    aligned.collect()
}

impl<'a> Tree<'a> {
    /// Computes a span's start on the trace's clock, and pushes its children onto `next`.
    fn align(
        &mut self,
        (span, depth, parent): Next<'a>,
        next: &mut Vec<Next<'a>>,
    ) -> (i128, usize, &'a NodeSpan) {
        let offset = *self.offsets.entry(span.node).or_insert_with(|| {
            let (start, waited) = parent.map_or((0, 0), |(start, parent)| (start, length(parent)));
            start + (waited - length(span)).max(0) / 2 - nanos(span.start)
        });
        let start = nanos(span.start) + offset;
        let mut children = self.children.remove(&span.id).unwrap_or_default();
        children.sort_by_key(|child| {
            let offset = self.offsets.get(&child.node);
            Reverse(offset.map_or(start, |offset| nanos(child.start) + offset))
        });
        let children = children.into_iter();
        next.extend(children.map(|child| (child, depth + 1, Some((start, span)))));
        (start, depth, span)
    }
}

fn nanos(at: Instant) -> i128 {
    at.as_nanos().into()
}

fn length(span: &NodeSpan) -> i128 {
    span.end.map_or(0, |end| nanos(end) - nanos(span.start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::span::SpanKind;

    fn id(number: u8) -> Option<SpanId> {
        SpanId::new([0, 0, 0, 0, 0, 0, 0, number])
    }

    fn known(node: u8, (number, parent): (u8, u8), (start, end): (u64, u64)) -> NodeSpan {
        NodeSpan {
            node,
            id: id(number).unwrap(),
            parent: id(parent),
            name: "part".into(),
            kind: SpanKind::Internal,
            start: Instant::from_nanos(start),
            end: Some(Instant::from_nanos(end)),
            error: None,
            attributes: Vec::new(),
            events: Vec::new(),
        }
    }

    fn shown(spans: &[NodeSpan]) -> Vec<(u8, usize, u64)> {
        let aligned = arrange(spans);
        let last = |aligned: &AlignedSpan<'_>| aligned.span.id.bytes()[7];
        let shown = aligned
            .iter()
            .map(|it| (last(it), it.depth, it.start.as_nanos()));
        shown.collect()
    }

    #[test]
    fn a_remote_span_is_centred_in_its_parent() {
        let spans = [
            // Node 2 was started long after node 1.
            known(2, (4, 3), (26, 30)),
            known(2, (3, 2), (20, 60)),
            known(1, (1, 0), (1000, 1100)),
            known(1, (2, 1), (1010, 1090)),
            // Node 1's offset is already known.
            known(1, (5, 3), (1040, 1045)),
        ];
        let expected = [(1, 0, 0), (2, 1, 10), (3, 2, 30), (4, 3, 36), (5, 3, 40)];
        assert_eq!(shown(&spans), expected);
    }

    #[test]
    fn tolerates_orphans_and_cycles() {
        let lost = known(1, (7, 9), (5, 6));
        let (one, other) = (known(1, (1, 2), (0, 1)), known(1, (2, 1), (0, 1)));
        assert_eq!(shown(&[lost.clone(), one, other, lost]), [(7, 0, 0)]);
        assert_eq!(shown(&[]), []);
    }
}
