//! A list with constant-time access at both ends and by index.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

/// Overhead per element, in bytes.
const ELEMENT_OVERHEAD: usize = 40;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ListEnd {
    Left,
    Right,
}

#[derive(Default)]
pub struct List {
    elements: VecDeque<Box<[u8]>>,
    bytes: usize,
}

impl List {
    pub fn len(&self) -> usize {
        self.elements.len()
    }

    pub fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.elements.iter().map(|element| &**element)
    }

    pub(crate) fn get(&self, index: usize) -> Option<&[u8]> {
        self.elements.get(index).map(|element| &**element)
    }

    pub(crate) fn range(&self, indexes: core::ops::Range<usize>) -> impl Iterator<Item = &[u8]> {
        self.elements.range(indexes).map(|element| &**element)
    }

    pub(crate) fn push(&mut self, end: ListEnd, element: &[u8]) {
        self.bytes += ELEMENT_OVERHEAD + element.len();
        match end {
            ListEnd::Left => self.elements.push_front(element.into()),
            ListEnd::Right => self.elements.push_back(element.into()),
        }
    }

    pub(crate) fn pop(&mut self, end: ListEnd) -> Option<Box<[u8]>> {
        let element = match end {
            ListEnd::Left => self.elements.pop_front(),
            ListEnd::Right => self.elements.pop_back(),
        }?;
        self.bytes -= ELEMENT_OVERHEAD + element.len();
        shrink(&mut self.elements);
        Some(element)
    }

    /// Puts an element in front of the one at `index`, which is at most the length.
    pub(crate) fn insert(&mut self, index: usize, element: &[u8]) {
        self.bytes += ELEMENT_OVERHEAD + element.len();
        self.elements.insert(index, element.into());
    }

    pub(crate) fn replace(&mut self, index: usize, element: &[u8]) {
        if let Some(old) = self.elements.get_mut(index) {
            self.bytes = self.bytes - old.len() + element.len();
            *old = element.into();
        }
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&[u8]) -> bool) {
        let bytes = &mut self.bytes;
        self.elements.retain(|element| {
            let keep = keep(element);
            if !keep {
                *bytes -= ELEMENT_OVERHEAD + element.len();
            }
            keep
        });
        shrink(&mut self.elements);
    }
}

/// Frees spare capacity, which the quota does not count.
pub(super) fn shrink<T>(elements: &mut VecDeque<T>) {
    if elements.capacity() > 3 * elements.len() + 4 {
        elements.shrink_to(elements.len() * 3 / 2);
    }
}
