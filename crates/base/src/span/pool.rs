//! Storage for spans; each stays in one slot for its whole life.
//!
//! A span is over half a kilobyte, most of it unused. It is therefore never copied, and only the used fields are
//! written.

use super::{OpenSpan, RetentionReason, SPANS_KEPT_MAX, SPANS_MAX, Span};
use crate::metric::Usage;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

const SLOTS: usize = SPANS_MAX + SPANS_KEPT_MAX;

/// The slot of a span that is not recorded.
pub(crate) const NO_SLOT: u32 = u32::MAX;

pub(crate) struct SpanPool {
    spans: Vec<(Span, bool)>,
    free: Vec<u32>,
    /// Oldest first.
    ended: VecDeque<u32>,
    live: usize,
    high_water: usize,
    refused: u64,
}

impl Default for SpanPool {
    /// Allocates the full capacity up front.
    fn default() -> Self {
        Self {
            spans: Vec::with_capacity(SLOTS),
            free: Vec::with_capacity(SLOTS),
            ended: VecDeque::with_capacity(SPANS_KEPT_MAX),
            live: 0,
            high_water: 0,
            refused: 0,
        }
    }
}

impl SpanPool {
    /// Stores a live span and returns its slot, or `NO_SLOT` if the pool is full.
    pub(crate) fn begin(&mut self, open: &OpenSpan) -> u32 {
        if self.is_full() {
            self.refused += 1;
            return NO_SLOT;
        }
        let slot = self.allocate(open, RetentionReason::Sampled);
        self.spans[slot as usize].1 = true;
        self.live += 1;
        self.high_water = self.high_water.max(self.live);
        slot
    }

    fn allocate(&mut self, open: &OpenSpan, retention: RetentionReason) -> u32 {
        let free = self.free.pop();
        if free.is_none() && self.spans.len() < SLOTS {
            self.spans.push((open.span(retention), false));
            return self.spans.len() as u32 - 1;
        }
        let slot = free.or_else(|| self.ended.pop_front()).unwrap_or_default();
        open.write(retention, &mut self.spans[slot as usize].0);
        slot
    }

    pub(crate) const fn is_full(&self) -> bool {
        self.live == SPANS_MAX
    }

    /// Returns the span if it is still live.
    pub(crate) fn get_mut(&mut self, open: &OpenSpan) -> Option<&mut Span> {
        let (span, is_live) = self.spans.get_mut(open.slot as usize)?;
        (*is_live && span.context.span == open.context.span).then_some(span)
    }

    /// Ends a span and appends it to the ended spans.
    pub(crate) fn end(&mut self, open: &OpenSpan) -> Option<&mut Span> {
        self.get_mut(open)?;
        Some(self.end_at(open.slot))
    }

    /// Ends the first live span that matches; for spans whose handle was lost.
    pub(crate) fn end_matching(&mut self, predicate: impl Fn(&Span) -> bool) -> Option<&mut Span> {
        let mut spans = self.spans.iter();
        let slot = spans.position(|(span, is_live)| *is_live && predicate(span))?;
        Some(self.end_at(slot as u32))
    }

    fn end_at(&mut self, slot: u32) -> &mut Span {
        self.spans[slot as usize].1 = false;
        self.live -= 1;
        self.push_ended(slot)
    }

    /// Adds an ended span that was not recorded while it was live.
    pub(crate) fn add(&mut self, open: &OpenSpan, retention: RetentionReason) -> &mut Span {
        let slot = self.allocate(open, retention);
        self.push_ended(slot)
    }

    fn push_ended(&mut self, slot: u32) -> &mut Span {
        if self.ended.len() == SPANS_KEPT_MAX {
            self.free.extend(self.ended.pop_front());
        }
        self.ended.push_back(slot);
        &mut self.spans[slot as usize].0
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = &Span> {
        let live = self.spans.iter().filter(|(_, is_live)| *is_live);
        live.map(|(span, _)| span)
    }

    pub(crate) fn ended(&self) -> impl DoubleEndedIterator<Item = &Span> + ExactSizeIterator {
        let slots = self.ended.iter();
        slots.map(|slot| &self.spans[*slot as usize].0)
    }

    pub(crate) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let live = Usage::of("SPANS_MAX", SPANS_MAX).used(self.live as u64);
        visit(
            &live
                .high_water(self.high_water as u64)
                .refused(self.refused),
        );
        visit(&usage!(SPANS_KEPT_MAX, used: self.ended.len()).ring());
    }
}
