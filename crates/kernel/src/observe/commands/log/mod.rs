//! `log`: shows the kernel log, and sets what is logged.

mod filter;
mod lines;

use crate::observe::exporter::Exporter;
use crate::subsystem::*;
use filter::Filter;
use lines::{JsonLine, TextLine};
use rayos_base::fixed::Text;
use rayos_base::limits::LOG_RECORDS_MAX;
use rayos_base::log::{Level, Log, Record};
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::wall_time::WallTime;

const LEVELS: &[&str] = &[
    Level::Critical.name(),
    Level::Error.name(),
    Level::Warn.name(),
    Level::Info.name(),
    Level::Debug.name(),
    Level::Trace.name(),
];
const COUNT: Word = Word::Number {
    least: 1,
    most: LOG_RECORDS_MAX as u64,
};
const NUMBER: Word = Word::Number {
    least: 0,
    most: u64::MAX,
};
const FORMATS: &[&str] = &["json", "text"];
const CLAUSES: Word = Word::Phrase(|_, offer| filter::OFFERED.iter().for_each(|word| offer(word)));

pub const ROWS: Rows = &[command(
    Group::Observe,
    "log",
    "show the kernel log and set what is logged",
    "log warn error is short for log show warn error. CLAUSE is level=LEVEL, level>=LEVEL, source=NAME, since=10m or trace=ID; records must match all clauses. LEVELS is a level, levels of single sources, or both: warn,net=debug. It applies until the restart; log=LEVELS in the configuration applies from the start.",
    actions! {
        "show" [any_number_of("LEVEL", Word::Keyword(LEVELS))]
            "show all records, or those of some levels, oldest first", LOOK, look(show);
        "tail" [optional("COUNT", COUNT)] "show the newest records", LOOK, look(tail);
        "filter" [any_number_of("CLAUSE", CLAUSES)]
            "show matching records, as in filter level>=warn since=10m", LOOK, look(filter);
        "export" [optional("FORMAT", Word::Keyword(FORMATS)), optional("FROM", NUMBER)]
            "print each record as a line, from record number FROM on", LOOK, look(export);
        "status" [] "show what is logged and what is left out", LOOK, look(status);
        "panic" [] "show the report of the panic that ended the previous boot", AUDIT, look(panic);
        "level" [required("LEVELS", Word::Text)]
            "set what is logged, as in level net=debug", ADMINISTER, change(level);
    },
)];

/// Records copied in one go: the log is locked meanwhile, with interrupts off.
const RECORDS_A_VISIT: usize = 16;
const SHOWN: u64 = 16;

/// Calls `visit` for each record from `next` on that there is now.
fn visit(log: &Log, mut next: u64, mut visit: impl FnMut(&Record)) {
    let end = log.view().written;
    loop {
        let mut visited = 0;
        log.visit_from(next, |record| {
            if visited == RECORDS_A_VISIT || record.number >= end {
                return;
            }
            visited += 1;
            next = record.number + 1;
            visit(record);
        });
        if visited == 0 {
            return;
        }
    }
}

fn report(around: &Around, from: u64, report: &mut Report, fits: impl Fn(&Record) -> bool) {
    let clock = around.clock;
    let mut table = report.table("log", &["time", "at_ns", "level", "source", "text"]);
    visit(around.log(), from, |record| {
        if !fits(record) {
            return;
        }
        let text = match record.text.is_cut() {
            true => Value::Format(format_args!("{}...", record.text)),
            false => record.text.as_str().into(),
        };
        let time = clock.at(record.at).map(WallTime::text);
        table.row(cells! { time.as_deref(), record.at, record.level.name(), record.source, text });
    });
}

fn show(call: &Call<'_>, around: &Around, out: &mut Report) -> Result<(), Failure> {
    let levels = call.arguments;
    let is_wanted = |record: &Record| levels.is_empty() || levels.contains(&record.level.name());
    report(around, 0, out, is_wanted);
    Ok(())
}

fn tail(call: &Call<'_>, around: &Around, out: &mut Report) -> Result<(), Failure> {
    let count = call.number(0).unwrap_or(SHOWN);
    let from = around.log().view().written.saturating_sub(count);
    report(around, from, out, |_| true);
    Ok(())
}

fn filter(call: &Call<'_>, around: &Around, out: &mut Report) -> Result<(), Failure> {
    let filter = Filter::parse(call.arguments).map_err(|(word, reason)| {
        Failure::malformed(format_args!("invalid filter \"{}\"; {reason}", shown(word)))
    })?;
    let now = around.now();
    report(around, 0, out, |record| filter.fits(now, record));
    Ok(())
}

fn export(call: &Call<'_>, around: &Around, out: &mut Report) -> Result<(), Failure> {
    let is_text = call.text(0) == Some("text");
    let clock = around.clock;
    let mut lines = out.text("");
    visit(around.log(), call.number(1).unwrap_or(0), |record| {
        let time = clock.at(record.at);
        match is_text {
            true => lines.line(format_args!("{}", TextLine { record, time })),
            false => lines.line(format_args!("{}", JsonLine { record, time })),
        };
    });
    Ok(())
}

fn status(_: &Call<'_>, around: &Around, out: &mut Report) -> Result<(), Failure> {
    let log = around.log();
    let view = log.view();
    out.fields("log")
        .value("levels", format_args!("{}", log.levels()))
        .count("written", view.written)
        .count("kept", view.kept)
        .count("below_level", view.filtered)
        .count("repeats_left_out", view.left_out);
    let mut table = out.table("repeating now", &["place", "source", "left_out"]);
    log.visit_flooding(|site| {
        let place = Text::<96>::format(format_args!("{}:{}", site.place.file(), site.place.line()));
        table.row(cells! { place.as_str(), site.source, site.left_out });
    });
    around.get::<Exporter>().syslog.show(out);
    Ok(())
}

fn panic(_: &Call<'_>, around: &Around, out: &mut Report) -> Result<(), Failure> {
    let last = around.boot().last_panic.as_ref();
    let last = last
        .ok_or("no panic of the previous boot is known; it is if the machine restarted at once")?;
    last.show(out);
    let mut lines = out.text("report");
    last.report.trim().lines().for_each(|line| {
        lines.line(line);
    });
    Ok(())
}

fn level(call: &Call<'_>, around: &mut Around, out: &mut Report) -> Result<Then, Failure> {
    let word = call.text(0).unwrap_or_default();
    let log = around.log();
    let levels = log.levels().changed(word).map_err(|reason| {
        Failure::malformed(format_args!("invalid LEVELS \"{}\"; {reason}", shown(word)))
    })?;
    out.text("").line(format_args!("logging {levels}"));
    log.set_levels(levels);
    Ok(Then::Done)
}
