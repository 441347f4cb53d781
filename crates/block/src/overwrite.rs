//! Raw writes to a disk require the user to type `--force`.
//!
//! Storage components write only within their own partitions. Any other write needs an `OverwritePermit`, which the
//! disk's queue checks (`IoOwner::may_write`). This applies even to a disk that looks blank, because only reading the
//! whole disk would prove that it is.

use core::fmt;

/// The argument that grants permission.
pub const FORCE: &str = "--force";

/// Permission to write anywhere on one disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OverwritePermit {
    disk: usize,
}

/// The error returned when `--force` was not given. It describes what the disk contains, if that is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NeedsForce(Option<&'static str>);

impl OverwritePermit {
    /// Grants permission if `word` is `--force`.
    pub fn authorize(
        disk: usize,
        word: Option<&str>,
        contents: Option<&'static str>,
    ) -> Result<Self, NeedsForce> {
        match word {
            Some(FORCE) => Ok(Self { disk }),
            _ => Err(NeedsForce(contents)),
        }
    }

    pub(crate) const fn is_for(self, disk: usize) -> bool {
        self.disk == disk
    }
}

impl fmt::Display for NeedsForce {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(what) => write!(f, "the disk holds {what}")?,
            None => f.write_str("the disk may hold data")?,
        }
        write!(f, "; add {FORCE} to overwrite it")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::IoOwner;

    #[test]
    fn only_the_word_force_gives_permission_and_only_for_the_disk_that_was_named() {
        for holds in [None, Some("a LUKS volume")] {
            for word in [None, Some("FORCE"), Some("")] {
                assert_eq!(
                    OverwritePermit::authorize(1, word, holds),
                    Err(NeedsForce(holds))
                );
            }
            let permission =
                OverwritePermit::authorize(1, Some("--force"), holds).expect("it was typed");
            assert!(permission.is_for(1) && !permission.is_for(0));
            for owner in [IoOwner::Raw, IoOwner::Bench] {
                assert!(owner(Some(permission)).may_write(1));
                assert!(!owner(Some(permission)).may_write(0) && !owner(None).may_write(1));
            }
        }
        assert!(!IoOwner::Load.may_write(1));
    }
}
