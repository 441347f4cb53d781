//! `log syslog`, `trace export`: who is told what this node knows.

use super::Exporter;
use super::spans::parse_url;
use super::syslog::{Target, ends};
use crate::subsystem::*;
use rayos_base::report::Report;

pub const ROWS: Rows = &[
    more(
        "log",
        actions! {
            "syslog" [required("SERVER", Word::Text)]
                "send records to a syslog server, as in syslog 10.0.0.3,warn,audit=info; off stops it",
                ADMINISTER, change(syslog);
        },
    ),
    more(
        "trace",
        actions! {
            "export" [optional("URL", Word::Text)]
                "send spans to an OpenTelemetry collector, as in export http://10.0.0.3:4318; off stops it",
                ADMINISTER, change(export);
        },
    ),
];

fn refused(word: &str, reason: &str) -> Failure {
    Failure::malformed(format_args!("\"{}\": {reason}", shown(word)))
}

fn syslog(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let word = call.text(0).unwrap_or_default();
    let target = match word {
        "off" => None,
        _ => Some(Target::parse(word).map_err(|reason| refused(word, reason))?),
    };
    let mut lines = report.text("");
    match &target {
        Some(target) => lines.line(format_args!("new records are sent to {target}")),
        None => lines.line("records are not sent any more"),
    };
    let ends = ends(around);
    around.get_mut::<Exporter>().syslog.set(target, ends);
    Ok(Then::Done)
}

fn export(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let Some(word) = call.text(0) else {
        around.get::<Exporter>().spans.show(report);
        return Ok(Then::Done);
    };
    let url = match word {
        "off" => None,
        _ => Some(parse_url(word).map_err(|reason| refused(word, reason))?),
    };
    let mut lines = report.text("");
    match &url {
        Some(url) => lines.line(format_args!("new spans are sent to {url}")),
        None => lines.line("spans are not sent any more"),
    };
    let next = around.spans.written();
    around.get_mut::<Exporter>().spans.set_url(url, next);
    Ok(Then::Done)
}
