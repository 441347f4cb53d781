//! A static that is initialised late and is all zeros until then.
//!
//! `Option` may encode `None` in a non-zero niche of the value. A large static then ends up in the kernel image, and is
//! loaded and measured before boot starts. `LateInit` has an explicit tag that is 0 when empty, so the static goes into
//! `.bss`.

/// Like an `Option`, but all zeros while it is empty.
#[repr(u8)]
pub enum LateInit<T> {
    Absent = 0,
    Present(T) = 1,
}

impl<T> LateInit<T> {
    pub const fn new() -> Self {
        Self::Absent
    }

    pub fn set(&mut self, value: T) {
        *self = Self::Present(value);
    }

    /// Takes the value, leaving `Absent`.
    pub fn take(&mut self) -> Option<T> {
        match core::mem::replace(self, Self::Absent) {
            Self::Absent => None,
            Self::Present(value) => Some(value),
        }
    }

    pub const fn as_ref(&self) -> Option<&T> {
        match self {
            Self::Absent => None,
            Self::Present(value) => Some(value),
        }
    }

    pub const fn as_mut(&mut self) -> Option<&mut T> {
        match self {
            Self::Absent => None,
            Self::Present(value) => Some(value),
        }
    }
}

impl<T> Default for LateInit<T> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_a_value_between_set_and_take() {
        let mut late = LateInit::new();
        assert_eq!(late.take(), None);
        late.set(1);
        late.as_mut().into_iter().for_each(|value| *value += 1);
        assert_eq!(late.as_ref(), Some(&2));
        assert_eq!((late.take(), late.take()), (Some(2), None));
    }
}
