//! The memory of spans, each of which stays in one place all its life.
//!
//! A span has more than half a kilobyte, and uses little of it. So it is never copied, and only what it uses is written.

use super::{Kept, Open, SPANS_KEPT_MAX, SPANS_MAX, Span};
use crate::metric::Usage;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

const PLACES: usize = SPANS_MAX + SPANS_KEPT_MAX;

/// Of a span that is not recorded.
pub const NOWHERE: u32 = u32::MAX;

pub struct Places {
    spans: Vec<(Span, bool)>,
    free: Vec<u32>,
    /// Oldest first.
    ended: VecDeque<u32>,
    live: usize,
    high_water: usize,
    refused: u64,
}

impl Default for Places {
    /// Takes all the memory that it will ever use.
    fn default() -> Self {
        Self {
            spans: Vec::with_capacity(PLACES),
            free: Vec::with_capacity(PLACES),
            ended: VecDeque::with_capacity(SPANS_KEPT_MAX),
            live: 0,
            high_water: 0,
            refused: 0,
        }
    }
}

impl Places {
    /// Says where the span goes on.
    pub fn begin(&mut self, open: &Open) -> u32 {
        if self.is_full() {
            self.refused += 1;
            return NOWHERE;
        }
        let place = self.take(open, Kept::Sampled);
        self.spans[place as usize].1 = true;
        self.live += 1;
        self.high_water = self.high_water.max(self.live);
        place
    }

    fn take(&mut self, open: &Open, kept: Kept) -> u32 {
        let free = self.free.pop();
        if free.is_none() && self.spans.len() < PLACES {
            self.spans.push((open.span(kept), false));
            return self.spans.len() as u32 - 1;
        }
        let place = free.or_else(|| self.ended.pop_front()).unwrap_or_default();
        open.write(kept, &mut self.spans[place as usize].0);
        place
    }

    pub const fn is_full(&self) -> bool {
        self.live == SPANS_MAX
    }

    /// The span, if it still goes on.
    pub fn get_mut(&mut self, open: &Open) -> Option<&mut Span> {
        let (span, is_live) = self.spans.get_mut(open.place as usize)?;
        (*is_live && span.context.span == open.context.span).then_some(span)
    }

    /// Ends it and makes it the newest one that has.
    pub fn end(&mut self, open: &Open) -> Option<&mut Span> {
        self.get_mut(open)?;
        Some(self.end_at(open.place))
    }

    /// The same for one of which nobody knows any more who has it.
    pub fn end_one(&mut self, is_it: impl Fn(&Span) -> bool) -> Option<&mut Span> {
        let mut spans = self.spans.iter();
        let place = spans.position(|(span, is_live)| *is_live && is_it(span))?;
        Some(self.end_at(place as u32))
    }

    fn end_at(&mut self, place: u32) -> &mut Span {
        self.spans[place as usize].1 = false;
        self.live -= 1;
        self.keep(place)
    }

    /// One that nobody knew while it went on.
    pub fn add(&mut self, open: &Open, kept: Kept) -> &mut Span {
        let place = self.take(open, kept);
        self.keep(place)
    }

    fn keep(&mut self, place: u32) -> &mut Span {
        if self.ended.len() == SPANS_KEPT_MAX {
            self.free.extend(self.ended.pop_front());
        }
        self.ended.push_back(place);
        &mut self.spans[place as usize].0
    }

    pub fn live(&self) -> impl Iterator<Item = &Span> {
        let live = self.spans.iter().filter(|(_, is_live)| *is_live);
        live.map(|(span, _)| span)
    }

    pub fn ended(&self) -> impl DoubleEndedIterator<Item = &Span> + ExactSizeIterator {
        let places = self.ended.iter();
        places.map(|place| &self.spans[*place as usize].0)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let live = Usage::of("SPANS_MAX", SPANS_MAX).used(self.live as u64);
        visit(
            &live
                .high_water(self.high_water as u64)
                .refused(self.refused),
        );
        visit(&usage!(SPANS_KEPT_MAX, used: self.ended.len()).ring());
    }
}
