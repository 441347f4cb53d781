//! `log`: shows the kernel log, and sets what is logged.

mod filter;

use crate::observe::Lookup;
use crate::observe::exporter::Exporter;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;
use filter::LogFilter;
use rayos_base::fixed::Text;
use rayos_base::json::JsonString;
use rayos_base::limits::LOG_RECORDS_MAX;
use rayos_base::log::{self, Level, Log, Record};
use rayos_base::report::{Report, Value};
use rayos_base::wall_time::WallTime;

const LEVELS: &[&str] = &Level::NAMES;
const COUNT: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: LOG_RECORDS_MAX as u64,
    },
)
.named("--count");
const FROM: Argument = optional(
    "FROM",
    ArgumentKind::Number {
        min: 0,
        max: u64::MAX,
    },
)
.named("--from");
const FORMAT: Argument = optional("FORMAT", ArgumentKind::Keyword(FORMATS)).named("--format");
const FORMATS: &[&str] = &["json", "text"];

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "log",
    "show the kernel log and set what is logged",
    "log warn error is short for log show warn error. LEVELS is a level, levels of single sources, or both: warn,net=debug. The boot setting log=LEVELS applies until the disk has been read.",
    actions! {
        "show" [any_number_of("LEVEL", ArgumentKind::Keyword(LEVELS))]
            "show all records, or those of some levels, oldest first", READ_ONLY, read_only(show);
        "tail" [COUNT] "show the newest records", READ_ONLY, read_only(tail);
        "filter" [options_of!(filter::CLAUSES)]
            "show matching records", READ_ONLY, read_only(filter);
        "export" [FORMAT, FROM]
            "print each record as a line, from record number FROM on", READ_ONLY, read_only(export);
        "status" [] "show what is logged and what is left out", READ_ONLY, read_only(status);
        "panic" [] "show the report of the panic that ended the previous boot", AUDIT, read_only(panic);
        "level" [required("LEVELS", ArgumentKind::Text)]
            "set what is logged, as in level net=debug", ADMINISTER, mutating(level);
    },
).with_examples(&["log tail --count 5", "log filter --min-level warn --since 10m", "log level info,net=debug"])];

/// The number of records visited per batch. It is small because each batch locks the log and disables interrupts.
const RECORDS_PER_BATCH: usize = 16;
const TAIL_DEFAULT: u64 = 16;

/// Calls `visit` for each existing record, starting at number `next`.
pub(crate) fn visit(log: &Log, mut next: u64, mut visit: impl FnMut(&Record)) {
    let end = log.view().written;
    loop {
        let mut visited = 0;
        log.visit_from(next, |record| {
            if visited == RECORDS_PER_BATCH || record.number >= end {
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

fn report(cx: &KernelContext, from: u64, report: &mut Report, matches: impl Fn(&Record) -> bool) {
    let clock = cx.clock;
    let mut table = report.table("log", columns![time at_ns level source text]);
    visit(cx.log(), from, |record| {
        if !matches(record) {
            return;
        }
        let text = if record.text.is_truncated() {
            Value::Format(format_args!("{}...", record.text))
        } else {
            record.text.as_str().into()
        };
        let time = clock.at(record.at).map(WallTime::text);
        table.row(cells! { time.as_deref(), record.at, record.level.name(), record.source, text });
    });
}

fn show(call: &Call, cx: &KernelContext, out: &mut Report) -> Result<(), Failure> {
    let levels = call.arguments;
    let is_wanted = |record: &Record| levels.is_empty() || levels.contains(&record.level.name());
    report(cx, 0, out, is_wanted);
    Ok(())
}

fn tail(call: &Call, cx: &KernelContext, out: &mut Report) -> Result<(), Failure> {
    let count = call.number(COUNT).unwrap_or(TAIL_DEFAULT);
    let from = cx.log().view().written.saturating_sub(count);
    report(cx, from, out, |_| true);
    Ok(())
}

fn filter(call: &Call, cx: &KernelContext, out: &mut Report) -> Result<(), Failure> {
    let filter = LogFilter::parse(call.arguments)?;
    let now = cx.now();
    report(cx, 0, out, |record| filter.matches(now, record));
    Ok(())
}

fn export(call: &Call, cx: &KernelContext, out: &mut Report) -> Result<(), Failure> {
    let is_text = call.text(FORMAT) == Some("text");
    let clock = cx.clock;
    let mut lines = out.text("");
    visit(cx.log(), call.number(FROM).unwrap_or(0), |record| {
        let time = clock.at(record.at);
        if is_text {
            lines.line(format_args!("{}", text_line(record, time)));
        } else {
            lines.line(format_args!("{}", json_line(record, time)));
        };
    });
    Ok(())
}

fn status(_: &Call, cx: &KernelContext, out: &mut Report) -> Result<(), Failure> {
    let log = cx.log();
    let view = log.view();
    out.fields("log")
        .value("levels", format_args!("{}", log.levels()))
        .count("written", view.written)
        .count("kept", view.retained)
        .count("below_level", view.filtered)
        .count("repeats_suppressed", view.suppressed);
    let mut table = out.table("rate limited", columns![location source suppressed]);
    log.visit_rate_limited(|site| {
        let location = Text::<96>::format(format_args!(
            "{}:{}",
            site.location.file(),
            site.location.line()
        ));
        table.row(cells! { location.as_str(), site.source, site.suppressed });
    });
    cx.get::<Exporter>().syslog.show(out);
    Ok(())
}

fn panic(_: &Call, cx: &KernelContext, out: &mut Report) -> Result<(), Failure> {
    let last = cx.boot_view().last_panic.as_ref();
    let last = last.ok_or(
        "no panic is recorded for the previous boot; only UEFI keeps the record through a power-off",
    )?;
    last.show(out);
    let mut lines = out.text("report");
    last.report.trim().lines().for_each(|line| {
        lines.line(line);
    });
    Ok(())
}

settings! {
    pub(crate) struct LogConfig: "log" {
        level: String => log::LogFilter::parse,
    }
    apply: apply_levels
}

fn apply_levels(cx: &mut KernelContext, levels: Option<log::LogFilter>) {
    let boot = &cx.boot_view().config.log_levels;
    cx.log().set_levels(levels.unwrap_or_else(|| boot.clone()));
}

fn level(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = String::from(call.text(0).unwrap_or_default());
    configure(call, cx, move |config, cx| {
        let levels = cx.log().levels().with_directives(&word).map_err(|reason| {
            Failure::malformed(format_args!(
                "invalid LEVELS \"{}\"; {reason}",
                excerpt(&word)
            ))
        })?;
        config.update("", |it: &mut LogConfig| it.level = Some(levels.to_string()));
        Ok(format!("logging {levels}"))
    })
}

pub(crate) fn json_line(record: &Record, time: Option<WallTime>) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        write!(f, "{{\"number\":{},\"time\":", record.number)?;
        match time {
            Some(time) => write!(f, "\"{time}\"")?,
            None => f.write_str("null")?,
        }
        write!(f, ",\"at_ns\":{}", record.at.as_nanos())?;
        write!(f, ",\"level\":\"{}\"", record.level.name())?;
        write!(f, ",\"source\":{}", JsonString(record.source))?;
        if let Some(trace) = record.trace {
            write!(f, ",\"trace\":\"{trace}\"")?;
        }
        write!(f, ",\"text\":{}}}", JsonString(&record.text))
    })
}

pub(crate) fn text_line(record: &Record, time: Option<WallTime>) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        match time {
            Some(time) => write!(f, "{time}")?,
            None => write!(f, "{} s", record.at)?,
        }
        let level = record.level.name();
        let source = record.source;
        let text = &record.text;
        write!(f, " {level} {source}: {text}")
    })
}
