//! Renders reports as text or JSON.
//!
//! Rendering is incremental: each call fills the buffer given and the next resumes from there, so a long report is
//! produced only as fast as its console consumes it.

mod json;
mod text;

pub(crate) use text::name_of_key;
pub use text::{EscapedText, HumanValue};

use core::fmt;
use rayos_base::report::{BlockKind, BlockView, Report};
use rayos_base::width::display_width;
use text::ColumnLayout;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RenderMode {
    /// Human-readable text, with the console's width if known.
    Text {
        columns: Option<u16>,
    },
    Json,
}

/// A part of a report that is written as a unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReportPart {
    Start,
    Open(usize),
    Row(usize, usize),
    Close(usize),
    End,
    Done,
}

impl ReportPart {
    fn next(self, report: &Report) -> Self {
        let open = |index: usize| {
            if index < report.block_count() {
                Self::Open(index)
            } else {
                Self::End
            }
        };
        let row = |index: usize, row: usize| {
            let count = report.block(index).map_or(0, |block| block.row_count());
            if row < count {
                Self::Row(index, row)
            } else {
                Self::Close(index)
            }
        };
        match self {
            Self::Start => open(0),
            Self::Open(index) => row(index, 0),
            Self::Row(index, last) => row(index, last + 1),
            Self::Close(index) => open(index + 1),
            Self::End | Self::Done => Self::Done,
        }
    }

    fn is_json_only(self, report: &Report) -> bool {
        self.block(report)
            .is_some_and(|block| block.kind() == BlockKind::Data)
    }

    /// Returns the block that this part belongs to, if any.
    fn block(self, report: &Report) -> Option<BlockView<'_>> {
        match self {
            Self::Open(index) | Self::Row(index, _) | Self::Close(index) => report.block(index),
            Self::Start | Self::End | Self::Done => None,
        }
    }
}

/// Resumable rendering state for one report.
pub struct ReportRenderer {
    mode: RenderMode,
    part: ReportPart,
    /// Bytes of `part` already emitted.
    emitted: usize,
    layout: ColumnLayout,
}

impl ReportRenderer {
    pub fn new(mode: RenderMode) -> Self {
        Self {
            mode,
            part: ReportPart::Start,
            emitted: 0,
            layout: ColumnLayout::default(),
        }
    }

    pub fn is_done(&self) -> bool {
        self.part == ReportPart::Done
    }

    /// Fills `out` as far as possible and returns the number of bytes written.
    ///
    /// The report must not change before `is_done`.
    pub fn render(&mut self, report: &Report, out: &mut [u8]) -> usize {
        let mut filled = 0;
        while filled < out.len() && !self.is_done() {
            let mut window = Window {
                skip: self.emitted,
                out: &mut out[filled..],
                filled: 0,
            };
            let result = match self.mode {
                RenderMode::Json => json::write_part(report, self.part, &mut window),
                RenderMode::Text { .. } if self.part.is_json_only(report) => Ok(()),
                RenderMode::Text { columns } => {
                    self.layout.prepare(report, self.part, columns);
                    let layout = &self.layout;
                    let out = &mut window;
                    text::TextWriter { layout, out }.write_part(report, self.part)
                }
            };
            filled += window.filled;
            if result.is_ok() {
                self.emitted = 0;
                self.part = self.part.next(report);
            } else {
                self.emitted += window.filled;
            }
        }
        filled
    }
}

/// Discards the first `skip` bytes and stores as much of the rest as fits.
///
/// Returns an error once full, so that formatting stops early.
pub(crate) struct Window<'a> {
    skip: usize,
    out: &'a mut [u8],
    filled: usize,
}

impl fmt::Write for Window<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let skipped = self.skip.min(text.len());
        self.skip -= skipped;
        let bytes = &text.as_bytes()[skipped..];
        let count = bytes.len().min(self.out.len() - self.filled);
        self.out[self.filled..self.filled + count].copy_from_slice(&bytes[..count]);
        self.filled += count;
        if count < bytes.len() {
            return Err(fmt::Error);
        }
        Ok(())
    }
}

/// A writer that measures the width of its text in terminal cells.
#[derive(Default)]
pub(crate) struct Width(pub usize);

impl fmt::Write for Width {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 += display_width(text);
        Ok(())
    }
}
