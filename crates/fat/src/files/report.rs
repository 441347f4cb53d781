//! The output of file commands.

use super::client::{FileAction, FileError};
use super::operation::FileOperation;
use super::{FatStats, listing};
use rayos_base::digest::Hex;
use rayos_base::report::{ByteCount, Report, Value, hex_dump_from};

/// The maximum number of bytes shown from a binary file.
const DUMPED_BYTES: usize = 256;

/// Reports the final result of an operation.
pub(crate) fn finish(operation: &FileOperation, stats: Option<FatStats>, report: &mut Report) {
    let path = match operation.path() {
        "" => "/",
        path => path,
    };
    if let Err(error) = operation.result {
        return match operation.request.action {
            FileAction::CountFree => report.fail(format_args!("{error}")),
            _ => report.fail(format_args!("{path}: {error}")),
        };
    }

    let output = &operation.buffer.bytes()[..operation.filled];
    let source = &operation.request.path;
    let old = if operation.has_replaced {
        ", replacing the old file"
    } else {
        ""
    };
    match operation.request.action {
        // The output was already streamed.
        FileAction::List | FileAction::Show => {}
        FileAction::Sum => sum(operation, report),
        FileAction::Script => script(path, output, operation.size, report),
        FileAction::Edit => edited(path, output, operation.size, report),
        FileAction::Put { .. } => line(
            report,
            format_args!("wrote {} to {path}{old}", ByteCount(operation.size)),
        ),
        FileAction::Append { .. } => line(
            report,
            format_args!("{path} now has {}", ByteCount(operation.size)),
        ),
        FileAction::Copy { .. } => line(report, format_args!("copied {source} to {path}{old}")),
        FileAction::Move { .. } => line(report, format_args!("moved {source} to {path}{old}")),
        FileAction::Remove => line(report, format_args!("removed {path}")),
        FileAction::MakeDirectory => line(report, format_args!("created directory {path}")),
        FileAction::Receive | FileAction::Send | FileAction::Reclaim => {}
        FileAction::CountFree => match stats {
            Some(stats) => free_space(&stats, report),
            None => report.fail(format_args!("{}", FileError::DiskGone)),
        },
    }
}

/// Moves buffered output into the report; ends the operation when the report is full.
pub(crate) fn show(operation: &mut FileOperation, report: &mut Report) {
    if operation.take_stale() {
        report.clear();
    }
    let bytes = match operation.request.action {
        FileAction::List => list(&operation.buffer.bytes()[..operation.filled], report),
        _ => text(operation, report),
    };
    match bytes {
        Some(bytes) if !report.is_truncated() => operation.consume_output(bytes),
        _ => operation.stop_output(),
    }
}

fn sum(operation: &FileOperation, report: &mut Report) {
    let digest = operation.hasher.clone().finish();
    report
        .fields("")
        .value("sha256", Value::Format(format_args!("{}", Hex(&digest))))
        .count("size_bytes", operation.size);
}

fn line(report: &mut Report, text: core::fmt::Arguments<'_>) {
    report.text("").line(text);
}

/// Adds the buffered directory entries to the report. Always consumes all of `bytes`, and returns its length.
fn list(bytes: &[u8], report: &mut Report) -> Option<usize> {
    let mut table = report.continue_table("files", &listing::COLUMNS);
    for row in listing::parse_rows(bytes) {
        let (size, kind) = if row.is_directory {
            (Value::Unknown, "directory")
        } else {
            (u64::from(row.size).into(), "file")
        };
        let modified = Value::Format(format_args!("{}", row.timestamp));
        table.row(&[row.name.into(), size, kind.into(), modified]);
    }
    Some(bytes.len())
}

/// Returns the complete characters of `bytes`, or `None` for binary data.
fn text_of(bytes: &[u8], is_all: bool) -> Option<&str> {
    let text = match core::str::from_utf8(bytes) {
        Ok(text) => text,
        // The last character may be incomplete.
        Err(error) if !is_all && error.error_len().is_none() => {
            core::str::from_utf8(&bytes[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let is_shown = |character: char| !character.is_control() || "\n\r\t".contains(character);
    text.chars().all(is_shown).then_some(text)
}

/// Adds the complete lines in the buffer to the report. Returns the number of bytes consumed, or `None` if the rest is
/// binary.
fn text(operation: &FileOperation, report: &mut Report) -> Option<usize> {
    let bytes = &operation.buffer.bytes()[..operation.filled];
    let is_last = operation.is_ended();
    let Some(text) = text_of(bytes, is_last) else {
        if operation.has_shown {
            report.continue_text("").line("... the rest is binary");
            return None;
        }
        let shown = bytes.len().min(DUMPED_BYTES);
        let size = operation.size;
        line(
            report,
            format_args!("binary file; the first {shown} of {size} bytes:"),
        );
        hex_dump_from(0, &bytes[..shown], report);
        return None;
    };
    let whole = match text.rfind('\n') {
        Some(at) if !is_last => at + 1,
        _ => text.len(),
    };
    let mut lines = report.continue_text("");
    for text in text[..whole].lines() {
        lines.line(text);
    }
    Some(whole)
}

/// Puts a whole script into the report, from which the caller runs it.
fn script(path: &str, bytes: &[u8], size: u64, report: &mut Report) {
    if bytes.len() as u64 != size {
        return report.fail(format_args!(
            "{path}: script too long: {size} bytes (at most {})",
            bytes.len()
        ));
    }
    match text_of(bytes, true) {
        Some(text) => {
            let mut lines = report.text("");
            // Some editors start a file with a byte order mark.
            for text in text.trim_start_matches('\u{feff}').lines() {
                lines.line(text);
            }
        }
        None => report.fail(format_args!("{path}: not a text file")),
    }
}

/// Reports the whole text as one value, preserving its line endings.
fn edited(path: &str, bytes: &[u8], size: u64, report: &mut Report) {
    let max = bytes.len();
    match text_of(bytes, true) {
        _ if max as u64 != size => report.fail(format_args!(
            "{path}: {size} bytes are too many to edit (at most {max})"
        )),
        Some(text) => drop(report.text("").line(text)),
        None => report.fail(format_args!("{path}: not a text file")),
    }
}

fn free_space(stats: &FatStats, report: &mut Report) {
    let free = stats.free_bytes();
    let used = free.map(|free| stats.total_bytes().saturating_sub(free));
    let reclaimed = stats.reclaimed.map(|clusters| stats.bytes(clusters));
    report
        .fields("files")
        .text("label", stats.geometry.label())
        .text("kind", stats.geometry.kind.name())
        .count("total_bytes", stats.total_bytes())
        .value("used_bytes", used)
        .value("free_bytes", free)
        .count("cluster_bytes", u64::from(stats.geometry.cluster_bytes()))
        .value("reclaimed_bytes", reclaimed);
}
