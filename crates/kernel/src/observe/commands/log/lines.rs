//! Formats a log record as a line of JSON or of plain text.

use core::fmt;
use rayos_base::json::Quoted;
use rayos_base::log::Record;
use rayos_base::wall_time::WallTime;

pub fn json_line(record: &Record, time: Option<WallTime>) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        write!(f, "{{\"number\":{},\"time\":", record.number)?;
        match time {
            Some(time) => write!(f, "\"{time}\"")?,
            None => f.write_str("null")?,
        }
        write!(f, ",\"at_ns\":{}", record.at.as_nanos())?;
        write!(f, ",\"level\":\"{}\"", record.level.name())?;
        write!(f, ",\"source\":{}", Quoted(record.source))?;
        if let Some(trace) = record.trace {
            write!(f, ",\"trace\":\"{trace}\"")?;
        }
        write!(f, ",\"text\":{}}}", Quoted(&record.text))
    })
}

pub fn text_line(record: &Record, time: Option<WallTime>) -> impl fmt::Display {
    fmt::from_fn(move |f| {
        match time {
            Some(time) => write!(f, "{time}")?,
            None => write!(f, "{} s", record.at)?,
        }
        let (level, source, text) = (record.level.name(), record.source, &record.text);
        write!(f, " {level} {source}: {text}")
    })
}
