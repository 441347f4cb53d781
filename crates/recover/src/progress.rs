//! Shows bytes, rate and the time left on the standard error.

use std::cell::Cell;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use rayos_base::report::ByteSize;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
/// A file gets a line of its own each time.
const FILE_INTERVAL: Duration = Duration::from_secs(60);
const ERASE_LINE: &str = "\r\x1b[K";

pub(crate) struct Progress {
    total_bytes: Cell<u64>,
    done_bytes: Cell<u64>,
    started_at: Cell<Instant>,
    shown_at: Cell<Instant>,
    is_terminal: bool,
}

impl Progress {
    pub(crate) fn new() -> Self {
        Self {
            total_bytes: Cell::new(0),
            done_bytes: Cell::new(0),
            started_at: Cell::new(Instant::now()),
            shown_at: Cell::new(Instant::now()),
            is_terminal: io::stderr().is_terminal(),
        }
    }

    /// `total_bytes` may be an estimate.
    pub(crate) fn start(&self, total_bytes: u64) {
        self.total_bytes.set(total_bytes);
        self.done_bytes.set(0);
        self.started_at.set(Instant::now());
    }

    pub(crate) fn add(&self, bytes: u64) {
        self.done_bytes.update(|it| it.saturating_add(bytes));
        let (interval, before, after) = if self.is_terminal {
            (TERMINAL_INTERVAL, ERASE_LINE, "")
        } else {
            (FILE_INTERVAL, "", "\n")
        };
        if self.shown_at.get().elapsed() >= interval {
            self.shown_at.set(Instant::now());
            let _ = write!(io::stderr(), "{before}{}{after}", self.describe());
        }
    }

    fn describe(&self) -> String {
        let done = self.done_bytes.get();
        let total = self.total_bytes.get().max(done);
        let bytes_per_s = (done as f64 / self.started_at.get().elapsed().as_secs_f64()) as u64;
        let minutes = ((total - done) / bytes_per_s.max(1)).div_ceil(60);
        format!(
            "{} of {}, {}/s, {} h {} min left",
            ByteSize(done),
            ByteSize(total),
            ByteSize(bytes_per_s),
            minutes / 60,
            minutes % 60
        )
    }

    /// Makes room for other text.
    pub(crate) fn erase(&self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "{ERASE_LINE}");
        }
    }
}
