//! The framed protocol for programs: control bytes delimit responses.
//!
//! ENQ means ready for a line. The response is between STX and ETX; one character after ETX says whether every command
//! of the line succeeded.

use rayos_base::fixed::Table;
use rayos_base::limits::LINE_MAX;
use rayos_base::metric::Usage;

pub(super) const READY: &[u8] = b"\x05";
pub(super) const START: &[u8] = b"\x02";
/// The byte that ends a response. A status digit follows it; see `base::verdict`.
pub(super) const END: u8 = 0x03;

/// Why a line was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum FramedLineError {
    #[error("the line has {bytes} bytes; at most {LINE_MAX} are taken")]
    TooLong { bytes: usize },
    #[error("the line is not UTF-8 text at byte {position}")]
    NotText { position: usize },
}

/// The line that is being received.
#[derive(Default)]
pub(super) struct FramedLine {
    bytes: Table<u8, LINE_MAX>,
    /// Number of bytes that did not fit.
    excess: usize,
    lines_refused: u64,
}

impl FramedLine {
    /// Adds a byte; returns whether it ended the line.
    pub(super) fn push(&mut self, byte: u8) -> bool {
        match byte {
            b'\n' => {
                self.lines_refused += u64::from(self.excess > 0);
                return true;
            }
            b'\r' => {}
            _ if self.bytes.push(byte).is_err() => self.excess += 1,
            _ => {}
        }
        false
    }

    pub(super) fn text(&self) -> Result<&str, FramedLineError> {
        if self.excess > 0 {
            return Err(FramedLineError::TooLong {
                bytes: LINE_MAX + self.excess,
            });
        }
        core::str::from_utf8(&self.bytes).map_err(|error| FramedLineError::NotText {
            position: error.valid_up_to() + 1,
        })
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.excess = 0;
    }

    pub(super) fn usage(&self) -> Usage {
        self.bytes.occupancy("LINE_MAX").refused(self.lines_refused)
    }
}
