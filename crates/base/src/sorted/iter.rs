//! The iterators of a sorted map.
//!
//! They are structs, because the borrow checker assumes that an `impl Iterator` borrows until the end of its scope.

use core::slice;

/// Defines an iterator that turns each entry of a slice into an item.
macro_rules! iterator {
    ($name:ident, $inner:ident, $item:ty, |$entry:ident| $convert:expr) => {
        pub struct $name<'a, K, V>(pub(super) slice::$inner<'a, (K, V)>);

        impl<'a, K, V> Iterator for $name<'a, K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                let $entry = self.0.next()?;
                Some($convert)
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                self.0.size_hint()
            }
        }

        impl<'a, K, V> DoubleEndedIterator for $name<'a, K, V> {
            fn next_back(&mut self) -> Option<$item> {
                let $entry = self.0.next_back()?;
                Some($convert)
            }
        }

        impl<K, V> ExactSizeIterator for $name<'_, K, V> {}
    };
}

iterator!(Iter, Iter, (&'a K, &'a V), |entry| (&entry.0, &entry.1));
iterator!(IterMut, IterMut, (&'a K, &'a mut V), |entry| (
    &entry.0,
    &mut entry.1
));
iterator!(Keys, Iter, &'a K, |entry| &entry.0);
iterator!(Values, Iter, &'a V, |entry| &entry.1);
iterator!(ValuesMut, IterMut, &'a mut V, |entry| &mut entry.1);

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, V> Clone for Keys<'_, K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, V> Clone for Values<'_, K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}
