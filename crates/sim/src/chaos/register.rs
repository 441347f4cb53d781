//! The model of a key, object, file or setting that one client writes, one request at a time.
//!
//! A write that failed may take effect at any later time, or never: its request may be waiting in a frozen node. With a
//! single client there is no order to search for, so a history may have any length.

use super::Sim;

const SHOWN_BYTES_MAX: usize = 24;

/// A value of `None` means that the item does not exist, which is how it starts.
#[derive(Default)]
pub(super) struct Register {
    current: Option<Vec<u8>>,
    unacknowledged: Vec<Option<Vec<u8>>>,
}

impl Register {
    pub(super) fn write(&mut self, value: Option<&[u8]>, is_acknowledged: bool) {
        let value = value.map(<[u8]>::to_vec);
        if is_acknowledged {
            self.current = value;
        } else {
            self.unacknowledged.push(value);
        }
    }

    /// The value that was last acknowledged or read.
    pub(super) fn current(&self) -> Option<&[u8]> {
        self.current.as_deref()
    }

    /// Checks that one of the possible values explains an answer.
    pub(super) fn check_any(&self, explains: impl Fn(Option<&[u8]>) -> bool) -> Result<(), String> {
        let others = || self.unacknowledged.iter().map(|it| it.as_deref());
        if explains(self.current()) || others().any(&explains) {
            return Ok(());
        }
        let current = describe(self.current());
        let others = Vec::from_iter(others().map(describe)).join(", ");
        Err(format!(
            "expected {current}, or one of the failed writes [{others}]"
        ))
    }

    /// Checks a read that does not prove its value durable.
    pub(super) fn check(&self, found: Option<&[u8]>) -> Result<(), String> {
        self.check_any(|value| value == found)
            .map_err(|expected| format!("found {}; {expected}", describe(found)))
    }

    /// Checks a linearizable read. A wrong value becomes the current one too, so that it is reported only once.
    pub(super) fn read(&mut self, found: Option<&[u8]>) -> Result<(), String> {
        if self.current() == found {
            return Ok(());
        }
        let verdict = self.check(found);
        if let Some(index) = self
            .unacknowledged
            .iter()
            .position(|it| it.as_deref() == found)
        {
            self.unacknowledged.remove(index);
        }
        self.write(found, true);
        verdict
    }
}

pub(super) fn describe(value: Option<&[u8]>) -> String {
    let Some(bytes) = value else {
        return "nothing".into();
    };
    let start = &bytes[..bytes.len().min(SHOWN_BYTES_MAX)];
    format!("\"{}\" ({} bytes)", start.escape_ascii(), bytes.len())
}

/// A value that needs no quoting in any protocol.
pub(super) fn random_word(sim: &Sim, length: u64) -> String {
    let bytes = sim.bytes(length as usize);
    bytes.iter().map(|it| char::from(b'a' + it % 26)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Option<&[u8]> = Some(b"old");
    const NEW: Option<&[u8]> = Some(b"new");

    #[test]
    fn lost_and_stale_values_are_found() {
        let mut register = Register::default();
        register.write(OLD, true);
        register.write(NEW, true);
        assert!(register.check(None).is_err());
        assert!(register.read(OLD).is_err());
    }

    #[test]
    fn a_failed_write_may_take_effect_late_but_only_once() {
        let mut register = Register::default();
        register.write(OLD, false);
        register.write(NEW, true);
        assert_eq!(register.read(OLD), Ok(()));
        assert!(register.check(NEW).is_err());
        register.write(NEW, true);
        assert!(register.read(OLD).is_err());
    }
}
