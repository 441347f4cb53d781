//! Tests of export formats and destinations.

use super::spans::parse_url;
use super::syslog::{SyslogContent, SyslogMessage, SyslogTarget};
use rayos_base::fixed::Text;
use rayos_base::log::{Level, Record};
use rayos_base::time::Instant;
use rayos_base::wall_time::WallTime;
use std::string::ToString;

fn line(record: &Record, time: Option<WallTime>) -> std::string::String {
    let message = SyslogMessage {
        time,
        host: "10.0.0.2",
        sequence: 6,
        content: SyslogContent::Record(record),
    };
    message.to_string()
}

#[test]
fn a_record_is_a_message_of_rfc_5424() {
    let mut record = Record {
        number: 0,
        at: Instant::ZERO,
        level: Level::Warn,
        source: "net",
        trace: None,
        text: Text::truncated("eth0: no carrier"),
    };
    let time = WallTime::from_nanos(WallTime::EARLIEST_PLAUSIBLE.as_nanos() + 1_500_000);
    assert_eq!(
        line(&record, Some(time)),
        "<4>1 2025-01-01T00:00:00.001500Z 10.0.0.2 rayos - net [meta sequenceId=\"7\"] eth0: no carrier"
    );
    record.text = Text::truncated("two\nlines\x1b[31m");
    assert!(line(&record, None).ends_with("] two lines [31m"));
    assert!(line(&record, None).starts_with("<4>1 - 10.0.0.2 "));
}

#[test]
fn a_syslog_server_is_an_address_or_a_name_with_levels() {
    let shown = |text| SyslogTarget::parse(text).map(|target| target.to_string());
    for (text, target) in [
        ("10.0.0.3", "10.0.0.3:514 (levels: info)"),
        ("fd00::3", "[fd00::3]:514 (levels: info)"),
        ("[fd00::3]:99,warn", "[fd00::3]:99 (levels: warn)"),
        (
            "logs.example:99,audit=info",
            "logs.example:99 (levels: info,audit=info)",
        ),
    ] {
        assert_eq!(shown(text).as_deref(), Ok(target));
    }
    for text in ["", "10.0.0.3:x", "a b", "10.0.0.3,loud", "http://10.0.0.3/"] {
        assert!(shown(text).is_err(), "{text}");
    }
}

#[test]
fn a_collector_is_named_with_or_without_its_path() {
    for (text, url) in [
        ("http://10.0.0.3:4318", "http://10.0.0.3:4318/v1/traces"),
        ("http://10.0.0.3:4318/", "http://10.0.0.3:4318/v1/traces"),
        ("http://10.0.0.3/otlp/traces", "http://10.0.0.3/otlp/traces"),
    ] {
        assert_eq!(parse_url(text).unwrap().to_string(), url);
    }
}
