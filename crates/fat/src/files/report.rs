//! The answers of commands on files.

use super::error::FileError;
use super::listing;
use super::view::Measured;
use super::wish::Act;
use super::work::Work;
use rayos_base::digest::Hex;
use rayos_base::report::{Bytes, dump_from};
use rayos_base::report::{Report, Value};

/// Bytes of a binary file that are shown.
const DUMPED_BYTES: usize = 256;

/// What a work answers in the end.
pub fn answer(work: &Work, measured: Option<Measured>, report: &mut Report) {
    let path = match work.path() {
        "" => "/",
        path => path,
    };
    if let Err(error) = work.result {
        return match work.wish.act {
            Act::Measure => report.fail(format_args!("{error}")),
            _ => report.fail(format_args!("{path}: {error}")),
        };
    }
    let source = &work.wish.path;
    let old = match work.has_replaced {
        true => ", replacing the old file",
        false => "",
    };
    match work.wish.act {
        // It was shown already.
        Act::List | Act::Show => {}
        Act::Sum => sum(work, report),
        Act::Script => script(path, &work.buffer.bytes()[..work.filled], work.size, report),
        Act::Edit => edited(path, &work.buffer.bytes()[..work.filled], work.size, report),
        Act::Put { .. } => line(
            report,
            format_args!("wrote {} to {path}{old}", Bytes(work.size)),
        ),
        Act::Append { .. } => line(report, format_args!("{path} now has {}", Bytes(work.size))),
        Act::Copy { .. } => line(report, format_args!("copied {source} to {path}{old}")),
        Act::Move { .. } => line(report, format_args!("moved {source} to {path}{old}")),
        Act::Remove => line(report, format_args!("removed {path}")),
        Act::MakeDirectory => line(report, format_args!("created directory {path}")),
        Act::Receive | Act::Send | Act::Reclaim => {}
        Act::Measure => match measured {
            Some(measured) => measure(&measured, report),
            None => report.fail(format_args!("{}", FileError::Gone)),
        },
    }
}

/// Takes what a listing or a file has so far, and ends it once there is no more room.
pub fn show(work: &mut Work, report: &mut Report) {
    if work.take_void() {
        report.clear();
    }
    let bytes = match work.wish.act {
        Act::List => list(&work.buffer.bytes()[..work.filled], report),
        _ => text(work, report),
    };
    match bytes {
        Some(bytes) if !report.is_cut() => work.on_shown(bytes),
        _ => work.stop_showing(),
    }
}

fn sum(work: &Work, report: &mut Report) {
    let digest = work.hasher.clone().finish();
    report
        .fields("")
        .value("sha256", Value::Format(format_args!("{}", Hex(&digest))))
        .count("size_bytes", work.size);
}

fn line(report: &mut Report, text: core::fmt::Arguments<'_>) {
    report.text("").line(text);
}

/// Answers how many bytes it has taken: all.
fn list(bytes: &[u8], report: &mut Report) -> Option<usize> {
    let mut table = report.table_again("files", &listing::COLUMNS);
    for row in listing::rows(bytes) {
        let (size, kind) = match row.is_directory {
            true => (Value::Unknown, "directory"),
            false => (u64::from(row.size).into(), "file"),
        };
        let modified = Value::Format(format_args!("{}", row.stamp));
        table.row(&[row.name.into(), size, kind.into(), modified]);
    }
    Some(bytes.len())
}

/// The part of a text that is whole, if it is text.
fn text_of(bytes: &[u8], is_all: bool) -> Option<&str> {
    let text = match core::str::from_utf8(bytes) {
        Ok(text) => text,
        // A letter may have been cut in two at the end.
        Err(error) if !is_all && error.error_len().is_none() => {
            core::str::from_utf8(&bytes[..error.valid_up_to()]).ok()?
        }
        Err(_) => return None,
    };
    let is_shown = |character: char| !character.is_control() || "\n\r\t".contains(character);
    text.chars().all(is_shown).then_some(text)
}

/// Answers how many bytes it has taken: whole lines; `None` when the rest is no text.
fn text(work: &Work, report: &mut Report) -> Option<usize> {
    let bytes = &work.buffer.bytes()[..work.filled];
    let is_last = work.is_ended();
    let Some(text) = text_of(bytes, is_last) else {
        if work.has_shown {
            report.text_again("").line("... the rest is binary");
            return None;
        }
        let (shown, size) = (bytes.len().min(DUMPED_BYTES), work.size);
        line(
            report,
            format_args!("binary file; the first {shown} of {size} bytes:"),
        );
        dump_from(0, &bytes[..shown], report);
        return None;
    };
    let whole = match text.rfind('\n') {
        Some(at) if !is_last => at + 1,
        _ => text.len(),
    };
    let mut lines = report.text_again("");
    for text in text[..whole].lines() {
        lines.line(text);
    }
    Some(whole)
}

/// The text of a script, whole; whoever runs it takes it from the report.
fn script(path: &str, bytes: &[u8], size: u64, report: &mut Report) {
    if bytes.len() as u64 != size {
        return report.fail(format_args!(
            "{path}: script too long; it has {size} bytes, {} are the most",
            bytes.len()
        ));
    }
    match text_of(bytes, true) {
        Some(text) => {
            let mut lines = report.text("");
            // Some editors begin a text with a mark that is no part of its first line.
            for text in text.trim_start_matches('\u{feff}').lines() {
                lines.line(text);
            }
        }
        None => report.fail(format_args!("{path}: not a text file")),
    }
}

/// A text in one piece, with its own line ends.
fn edited(path: &str, bytes: &[u8], size: u64, report: &mut Report) {
    let most = bytes.len();
    match text_of(bytes, true) {
        _ if most as u64 != size => report.fail(format_args!(
            "{path}: {size} bytes are too many to edit (at most {most})"
        )),
        Some(text) => drop(report.text("").line(text)),
        None => report.fail(format_args!("{path}: not a text file")),
    }
}

fn measure(measured: &Measured, report: &mut Report) {
    let free = measured.free_bytes();
    let used = free.map(|free| measured.total_bytes().saturating_sub(free));
    let known = |bytes: Option<u64>| bytes.map_or(Value::Unknown, Value::Count);
    report
        .fields("")
        .text("label", &measured.label())
        .text("kind", measured.kind.name())
        .count("total_bytes", measured.total_bytes())
        .value("used_bytes", known(used))
        .value("free_bytes", known(free))
        .count("cluster_bytes", u64::from(measured.cluster_bytes))
        .value("reclaimed_bytes", known(measured.reclaimed_bytes()));
}
