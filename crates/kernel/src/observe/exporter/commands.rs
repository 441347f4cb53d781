//! `log syslog` and `trace export`: set the export destinations.

use super::Exporter;
use super::spans::parse_url;
use super::syslog::{SyslogTarget, end_cursor};
use crate::clients::commands::invalid_argument;
use crate::subsystem::*;
use rayos_base::report::Report;

pub(super) const COMMANDS: CommandTable = &[
    extend_command(
        "log",
        actions! {
            "syslog" [required("SERVER", ArgumentKind::Text)]
                "send records to a syslog server, as in syslog 10.0.0.3,warn,audit=info; off stops it",
                ADMINISTER, mutating(syslog);
        },
    ),
    extend_command(
        "trace",
        actions! {
            "export" [optional("URL", ArgumentKind::Text)]
                "send spans to an OpenTelemetry collector, as in export http://10.0.0.3:4318; off stops it",
                ADMINISTER, mutating(export);
        },
    ),
];

fn syslog(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let word = call.text(0).unwrap_or_default();
    let target = match word {
        "off" => None,
        _ => Some(SyslogTarget::parse(word).map_err(|reason| invalid_argument(word, reason))?),
    };
    let mut lines = report.text("");
    match &target {
        Some(target) => lines.line(format_args!("new records are sent to {target}")),
        None => lines.line("records are not sent any more"),
    };
    let cursor = end_cursor(cx);
    cx.get_mut::<Exporter>().syslog.set_target(target, cursor);
    Ok(CommandOutcome::Done)
}

fn export(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let Some(word) = call.text(0) else {
        cx.get::<Exporter>().spans.show(report);
        return Ok(CommandOutcome::Done);
    };
    let url = match word {
        "off" => None,
        _ => Some(parse_url(word).map_err(|reason| invalid_argument(word, reason))?),
    };
    let mut lines = report.text("");
    match &url {
        Some(url) => lines.line(format_args!("new spans are sent to {url}")),
        None => lines.line("spans are not sent any more"),
    };
    let next = cx.spans.ended_count();
    cx.get_mut::<Exporter>().spans.set_url(url, next);
    Ok(CommandOutcome::Done)
}
