//! Text output with aligned columns and human-readable units.
//!
//! If the console's width is known, long values and lines are wrapped, and a table that is too wide is shown as
//! records: one block of named values per row. Nothing is truncated.

use super::{ReportPart, Width};
use core::fmt::{self, Display, Write};
use rayos_base::fixed::Vec;
use rayos_base::limits::REPORT_COLUMNS_MAX;
use rayos_base::report::{BlockKind, BlockView, ByteSize, Report, Value};
use rayos_base::time::{Duration, Instant};
use rayos_base::unit::{UNIT_SUFFIXES, Unit};
use rayos_base::width::char_width;

const GAP: usize = 2;
/// Minimum width for wrapping text beside its key or in a table's last column.
const WRAP_WIDTH_MIN: usize = 20;

#[derive(Clone, Copy, Default)]
struct Column {
    width: usize,
    /// Whether the column holds numbers, which are right-aligned.
    is_number: bool,
}

/// Column widths of the block being rendered.
#[derive(Default)]
pub(crate) struct ColumnLayout {
    columns: Vec<Column, REPORT_COLUMNS_MAX>,
    /// Width of the names, if the table is too wide and is shown as records.
    record_name_width: Option<usize>,
    /// Console width in cells, if known.
    line_width: Option<usize>,
}

impl ColumnLayout {
    /// Measures the columns if `part` is the start of a block. Does nothing otherwise.
    pub(crate) fn prepare(
        &mut self,
        report: &Report,
        part: ReportPart,
        console_columns: Option<u16>,
    ) {
        self.line_width = console_columns
            .filter(|&columns| columns > 0)
            .map(usize::from);
        if let ReportPart::Open(index) = part
            && let Some(block) = report.block(index)
        {
            self.measure(&block);
        }
    }

    fn measure(&mut self, block: &BlockView<'_>) {
        self.columns.clear();
        self.record_name_width = None;
        if block.kind() == BlockKind::Text {
            return;
        }
        for column in 0..block.columns().len() {
            let measured = measure_column(block, column);
            // A table is made with at most `REPORT_COLUMNS_MAX` columns.
            let pushed = self.columns.push(measured);
            invariant!(pushed.is_ok(), "a block with too many columns");
        }
        let is_table = block.kind() == BlockKind::Table;
        self.record_name_width = (is_table && !self.fits()).then(|| {
            let names = block.columns().iter().map(|key| width_of(&Heading(key)));
            names.max().unwrap_or(0)
        });
    }

    /// Whether a row fits the line, wrapping the last column if necessary.
    fn fits(&self) -> bool {
        let (Some(line_width), Some((last, others))) = (self.line_width, self.columns.split_last())
        else {
            return true;
        };
        let before: usize = others.iter().map(|column| column.width + GAP).sum();
        let min_width = if last.is_number {
            last.width
        } else {
            last.width.min(WRAP_WIDTH_MIN)
        };
        before + min_width <= line_width
    }
}

fn measure_column(block: &BlockView<'_>, column: usize) -> Column {
    let heading_width = match block.kind() {
        BlockKind::Table => width_of(&Heading(block.key(0, column))),
        _ => 0,
    };
    let mut measured = Column {
        width: heading_width,
        is_number: false,
    };
    let mut has_number = false;
    let mut has_text = false;
    for row in 0..block.row_count() {
        let value = block.value(row, column);
        has_number |= value.is_number();
        has_text |= matches!(value, Value::Text(_) | Value::Format(_) | Value::Bool(_));
        measured.width = measured
            .width
            .max(width_of(&display_cell(block, row, column)));
    }
    measured.is_number = has_number && !has_text;
    measured
}

/// Formats a cell for display. Field keys are formatted like headings.
fn display_cell(block: &BlockView<'_>, row: usize, column: usize) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        if block.kind() == BlockKind::Fields && column == 0 {
            return fmt::Display::fmt(&Heading(block.key(row, 1)), f);
        }
        let unit = Unit::of_key(block.key(row, column));
        let value = block.value(row, column);
        fmt::Display::fmt(&HumanValue { unit, value }, f)
    })
}

fn width_of(item: &impl fmt::Display) -> usize {
    let mut width = Width::default();
    // Counting cannot fail.
    let _ = write!(width, "{item}");
    width.0
}

pub(crate) struct TextWriter<'a> {
    pub layout: &'a ColumnLayout,
    pub out: &'a mut dyn Write,
}

impl TextWriter<'_> {
    pub(crate) fn write_part(&mut self, report: &Report, part: ReportPart) -> fmt::Result {
        match part {
            ReportPart::Start => self.write_error(report),
            ReportPart::Open(index) => self.write_open(report, index),
            ReportPart::Row(index, row) => match report.block(index) {
                Some(block) => self.write_row(&block, row),
                None => Ok(()),
            },
            ReportPart::Close(index) => match report.block(index) {
                Some(block) if needs_placeholder(&block) => self.out.write_str("none\n"),
                _ => Ok(()),
            },
            ReportPart::End if report.is_truncated() => self
                .out
                .write_str("(output truncated; narrow it with a filter, such as match or where)\n"),
            ReportPart::End | ReportPart::Done => Ok(()),
        }
    }

    fn write_error(&mut self, report: &Report) -> fmt::Result {
        let Some(error) = report.error() else {
            return Ok(());
        };
        let label = "error: ";
        self.out.write_str(label)?;
        write_wrapped(error, label.len(), self.layout.line_width, self.out)?;
        self.out.write_char('\n')
    }

    fn write_open(&mut self, report: &Report, index: usize) -> fmt::Result {
        let Some(block) = report.block(index) else {
            return Ok(());
        };
        if index > 0 {
            self.out.write_char('\n')?;
        }
        if report.block_count() > 1 && !block.title().is_empty() {
            writeln!(self.out, "{}:", block.title())?;
        }
        let has_headings =
            block.kind() == BlockKind::Table && self.layout.record_name_width.is_none();
        if !has_headings || block.row_count() == 0 {
            return Ok(());
        }
        for (column, measured) in self.layout.columns.iter().enumerate() {
            let heading = Heading(block.key(0, column));
            self.write_cell(&heading, column, *measured)?;
        }
        self.out.write_char('\n')
    }

    fn write_row(&mut self, block: &BlockView<'_>, row: usize) -> fmt::Result {
        match block.kind() {
            BlockKind::Table => match self.layout.record_name_width {
                Some(width) => return self.write_record(block, row, width),
                None => self.write_table_row(block, row)?,
            },
            BlockKind::Fields => self.write_field(block, row)?,
            _ => match block.value(row, 0) {
                Value::Text(line) => write_wrapped(line, 0, self.layout.line_width, self.out)?,
                value => {
                    let unit = Unit::Plain;
                    write!(self.out, "{}", HumanValue { unit, value })?;
                }
            },
        }
        self.out.write_char('\n')
    }

    fn write_table_row(&mut self, block: &BlockView<'_>, row: usize) -> fmt::Result {
        let mut used = 0;
        for (column, measured) in self.layout.columns.iter().enumerate() {
            if column + 1 == self.layout.columns.len()
                && let Value::Text(text) = block.value(row, column)
            {
                let gap = if column > 0 { GAP } else { 0 };
                write_blanks(gap, self.out)?;
                return write_wrapped(text, used + gap, self.layout.line_width, self.out);
            }
            self.write_cell(&display_cell(block, row, column), column, *measured)?;
            used += measured.width + if column > 0 { GAP } else { 0 };
        }
        Ok(())
    }

    /// Writes a row as a block of lines: `name: value`.
    fn write_record(
        &mut self,
        block: &BlockView<'_>,
        row: usize,
        name_width: usize,
    ) -> fmt::Result {
        if row > 0 {
            self.out.write_char('\n')?;
        }
        for column in 0..block.columns().len() {
            let name = Heading(block.key(row, column));
            write!(self.out, "{name}:")?;
            write_blanks(name_width + 1 - width_of(&name), self.out)?;
            self.write_value(block, row, column, name_width + GAP)?;
            self.out.write_char('\n')?;
        }
        Ok(())
    }

    fn write_field(&mut self, block: &BlockView<'_>, row: usize) -> fmt::Result {
        let key_width = self.layout.columns.first().map_or(0, |column| column.width);
        let key = display_cell(block, row, 0);
        write!(self.out, "{key}")?;
        write_blanks(key_width + GAP - width_of(&key).min(key_width), self.out)?;
        self.write_value(block, row, 1, key_width + GAP)
    }

    /// Writes a value after its name, aligning continuation lines with the first.
    fn write_value(
        &mut self,
        block: &BlockView<'_>,
        row: usize,
        column: usize,
        indent: usize,
    ) -> fmt::Result {
        match block.value(row, column) {
            Value::Text(text) => {
                let line_width = self
                    .layout
                    .line_width
                    .filter(|width| indent + WRAP_WIDTH_MIN <= *width);
                write_wrapped(text, indent, line_width, self.out)
            }
            _ => write!(self.out, "{}", display_cell(block, row, column)),
        }
    }

    /// Writes one table cell and the gap before it. The last cell of a row is not padded.
    fn write_cell(
        &mut self,
        cell: &impl fmt::Display,
        column: usize,
        measured: Column,
    ) -> fmt::Result {
        if column > 0 {
            write_blanks(GAP, self.out)?;
        }
        let padding = measured.width.saturating_sub(width_of(cell));
        if measured.is_number {
            write_blanks(padding, self.out)?;
            return write!(self.out, "{cell}");
        }
        write!(self.out, "{cell}")?;
        let is_last = column + 1 == self.layout.columns.len();
        write_blanks(if is_last { 0 } else { padding }, self.out)
    }
}

fn needs_placeholder(block: &BlockView<'_>) -> bool {
    block.row_count() == 0 && block.kind() != BlockKind::Text
}

fn write_blanks(count: usize, out: &mut dyn Write) -> fmt::Result {
    write!(out, "{:count$}", "")
}

/// Writes text starting at column `indent`, and aligns continuation lines with it. Breaks at spaces where possible.
fn write_wrapped(
    text: &str,
    indent: usize,
    line_width: Option<usize>,
    out: &mut dyn Write,
) -> fmt::Result {
    let Some(line_width) = line_width else {
        return write!(out, "{}", EscapedText(text));
    };
    let max_cells = line_width.saturating_sub(indent).max(1);
    let mut rest = text;
    loop {
        let fitting = fitting_prefix(rest, max_cells);
        if fitting.len() == rest.len() {
            return write!(out, "{}", EscapedText(rest));
        }
        let ends_between_words = rest[fitting.len()..].starts_with(' ');
        let line = match fitting.rfind(' ') {
            Some(at) if !ends_between_words && !fitting[..at].trim_start().is_empty() => {
                &fitting[..at]
            }
            _ => fitting,
        };
        write!(out, "{}\n{:indent$}", EscapedText(line.trim_end()), "")?;
        rest = rest[line.len()..].trim_start();
    }
}

/// Returns the longest prefix of `text` that fits in `max_cells` after escaping. The prefix has at least one character.
fn fitting_prefix(text: &str, max_cells: usize) -> &str {
    let mut width = 0;
    for (at, character) in text.char_indices() {
        width += if character.is_control() {
            character.escape_default().len()
        } else {
            char_width(character)
        };
        if width > max_cells && at > 0 {
            return &text[..at];
        }
    }
    text
}

/// The key without its unit suffix.
pub(crate) fn name_of_key(key: &str) -> &str {
    let mut suffixes = ["_bytes_per_s"]
        .into_iter()
        .chain(UNIT_SUFFIXES.iter().map(|it| it.0));
    let name = suffixes.find_map(|suffix| key.strip_suffix(suffix));
    name.filter(|name| !name.is_empty()).unwrap_or(key)
}

/// Displays a key as a heading, dropping its unit suffix and replacing underscores with spaces.
pub(crate) struct Heading<'a>(pub &'a str);

impl fmt::Display for Heading<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in name_of_key(self.0).chars() {
            f.write_char(if character == '_' { ' ' } else { character })?;
        }
        Ok(())
    }
}

/// Displays a value in human-readable form.
pub struct HumanValue<'a> {
    pub unit: Unit,
    pub value: Value<'a>,
}

impl fmt::Display for HumanValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value {
            Value::Unknown | Value::Ratio { to: 0, .. } => f.write_str("unknown"),
            Value::Bool(true) => f.write_str("yes"),
            Value::Bool(false) => f.write_str("no"),
            Value::Count(count) => fmt_number(count, self.unit, f),
            Value::Signed(number) => {
                f.write_str(if number < 0 { "-" } else { "" })?;
                fmt_number(number.unsigned_abs(), self.unit, f)
            }
            Value::Ratio { of, to } if self.unit == Unit::Ratio => fmt_percent(of, to, f),
            // Some durations are fractions of a nanosecond.
            Value::Ratio { of, to } if self.unit == Unit::Duration(1) => {
                fmt_tenths(u128::from(of), u128::from(to), f)?;
                f.write_str(" ns")
            }
            Value::Ratio { of, to } => fmt_tenths(u128::from(of), u128::from(to), f),
            Value::Text(text) => EscapedText(text).fmt(f),
            Value::Format(text) => f.write_fmt(text),
            Value::Line(line) => line.fmt(f),
        }
    }
}

fn fmt_number(number: u64, unit: Unit, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match unit {
        Unit::Plain => write!(f, "{number}"),
        Unit::Bytes => ByteSize(number).fmt(f),
        Unit::Instant => write!(f, "{} s", Instant::from_nanos(number)),
        Unit::Duration(nanos) => Duration::from_nanos(number.saturating_mul(nanos)).fmt(f),
        Unit::Hertz => fmt_hertz(number, f),
        Unit::PerSecond => write!(f, "{number} /s"),
        Unit::BytesPerSecond => {
            ByteSize(number).fmt(f)?;
            f.write_str("/s")
        }
        Unit::Ratio => fmt_percent(number, 1, f),
        Unit::Address => write!(f, "{number:#x}"),
    }
}

fn fmt_hertz(hertz: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let (divisor, name) = match hertz {
        0..1_000 => return write!(f, "{hertz} Hz"),
        1_000..1_000_000 => (1_000, "kHz"),
        1_000_000..1_000_000_000 => (1_000_000, "MHz"),
        _ => (1_000_000_000, "GHz"),
    };
    let hundredths = hertz / (divisor / 100);
    write!(f, "{}.{:02} {name}", hundredths / 100, hundredths % 100)
}

fn fmt_percent(of: u64, to: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    fmt_tenths(u128::from(of) * 100, u128::from(to), f)?;
    f.write_str(" %")
}

/// Formats `of / to`, rounded to one decimal place.
fn fmt_tenths(of: u128, to: u128, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let tenths = (of * 10 + to / 2) / to;
    write!(f, "{}.{}", tenths / 10, tenths % 10)
}

/// Displays text with control characters escaped, so that none reaches a terminal.
pub struct EscapedText<'a>(pub &'a str);

impl fmt::Display for EscapedText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0;
        while let Some(at) = rest.find(char::is_control) {
            f.write_str(&rest[..at])?;
            let mut characters = rest[at..].chars();
            if let Some(control) = characters.next() {
                write!(f, "{}", control.escape_default())?;
            }
            rest = characters.as_str();
        }
        f.write_str(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{RenderMode, ReportRenderer};
    use super::*;
    use std::string::String;
    use std::vec::Vec;

    fn render(report: &Report, columns: Option<u16>, chunk: usize) -> String {
        let mut renderer = ReportRenderer::new(RenderMode::Text { columns });
        let mut bytes = Vec::new();
        let mut buffer = std::vec![0; chunk];
        while !renderer.is_done() {
            let count = renderer.render(report, &mut buffer);
            bytes.extend_from_slice(&buffer[..count]);
        }
        String::from_utf8(bytes).unwrap()
    }

    fn sample() -> Report {
        let mut report = Report::new();
        report
            .fields("memory")
            .count("total_bytes", 133_169_152)
            .text("kind", "flat")
            .unknown("tpm");
        report
            .table("threads", &["name", "run_time_ns", "core", "note"])
            .row(&["loop".into(), 1_500u64.into(), 0u64.into(), "a".into()])
            .row(&[
                "a longer name".into(),
                Value::Unknown,
                12u64.into(),
                "b\x07".into(),
            ]);
        report.table("missing", &["what"]);
        report
    }

    #[test]
    fn columns_are_aligned_and_numbers_are_right_aligned() {
        let expected = "\
memory:
total  127.0 MiB
kind   flat
tpm    unknown

threads:
name           run time  core  note
loop             1.5 us     0  a
a longer name   unknown    12  b\\u{7}

missing:
none
";
        assert_eq!(render(&sample(), None, 4096), expected);
    }

    #[test]
    fn output_is_independent_of_chunk_size() {
        let whole = render(&sample(), Some(30), 4096);
        for chunk in 1..40 {
            assert_eq!(render(&sample(), Some(30), chunk), whole, "chunk {chunk}");
        }
    }

    #[test]
    fn a_table_that_is_too_wide_becomes_records() {
        let text = render(&sample(), Some(32), 4096);
        let records = "\
threads:
name:     loop
run time: 1.5 us
core:     0
note:     a

name:     a longer name
run time: unknown
core:     12
note:     b\\u{7}

missing:
";
        assert!(text.contains(records), "{text}");
    }

    #[test]
    fn a_long_text_in_the_last_column_is_wrapped_there() {
        let mut report = Report::new();
        report.table("commands", &["name", "what"]).row(&[
            "ls".into(),
            "list the files of the exchange partition".into(),
        ]);
        assert_eq!(
            render(&report, Some(30), 4096),
            "name  what\nls    list the files of the\n      exchange partition\n"
        );
    }

    #[test]
    fn long_values_and_lines_are_wrapped_at_blanks() {
        let mut report = Report::new();
        report
            .fields("f")
            .text("reason", "one two three four five six");
        assert_eq!(
            render(&report, Some(30), 4096),
            "reason  one two three four\n        five six\n"
        );
        report.begin("x");
        report
            .text("t")
            .line("aaaa bbbb cccc")
            .line("ddddddddddddd");
        assert_eq!(
            render(&report, Some(10), 4096),
            "aaaa bbbb\ncccc\ndddddddddd\nddd\n"
        );
        report.fail(format_args!("no such thing here"));
        assert_eq!(
            render(&report, Some(20), 4096),
            "error: no such thing\n       here\n"
        );
    }

    fn human(key: &str, value: Value<'_>) -> std::string::String {
        let unit = Unit::of_key(key);
        std::format!("{}", HumanValue { unit, value })
    }

    #[test]
    fn the_suffix_of_the_key_decides_how_a_number_reads() {
        let cases = [
            ("total_bytes", 0, "0 B"),
            ("total_bytes", 1023, "1023 B"),
            ("total_bytes", 133_169_152, "127.0 MiB"),
            ("total_bytes", 1_048_575, "1.0 MiB"),
            ("total_bytes", u64::MAX, "16.0 EiB"),
            ("max_ns", 1_500, "1.5 us"),
            ("wait_us", 2_500, "2.5 ms"),
            ("wait_ms", 1_500, "1.5 s"),
            ("at_ns", 1_234_567_890, "1.234567 s"),
            ("clock_hz", 2_450_000_000, "2.45 GHz"),
            ("clock_hz", 999, "999 Hz"),
            ("packets_per_s", 12, "12 /s"),
            ("speed_bytes_per_s", 3 << 20, "3.0 MiB/s"),
            ("mtu", 1500, "1500"),
            ("start_address", 0x20_0000, "0x200000"),
            ("used", 7, "7"),
        ];
        for (key, count, expected) in cases {
            assert_eq!(human(key, Value::Count(count)), expected, "{key}");
        }
    }

    #[test]
    fn a_share_is_a_percentage_and_unknown_is_never_zero() {
        assert_eq!(human("used_ratio", Value::Ratio { of: 1, to: 8 }), "12.5 %");
        assert_eq!(human("used_ratio", Value::Ratio { of: 2, to: 3 }), "66.7 %");
        assert_eq!(
            human("used_ratio", Value::Ratio { of: 0, to: 0 }),
            "unknown"
        );
        assert_eq!(human("used_bytes", Value::Unknown), "unknown");
        assert_eq!(human("delta_bytes", Value::Signed(-2048)), "-2.0 KiB");
        assert_eq!(human("is_on", Value::Bool(true)), "yes");
    }

    #[test]
    fn control_characters_do_not_reach_a_terminal() {
        assert_eq!(
            human("x", Value::Text("a\x03\u{9b}\nb")),
            "a\\u{3}\\u{9b}\\nb"
        );
    }

    #[test]
    fn a_heading_has_no_unit_and_no_underscores() {
        assert_eq!(std::format!("{}", Heading("heap_used_bytes")), "heap used");
        assert_eq!(std::format!("{}", Heading("packets_per_s")), "packets");
        assert_eq!(std::format!("{}", Heading("rate_bytes_per_s")), "rate");
    }
}
