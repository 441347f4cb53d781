//! `log syslog` and `trace export`: set the export destinations.

use super::spans::parse_url;
use super::syslog::{SyslogTarget, end_cursor};
use super::{Exporter, Lookup};
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use rayos_base::report::Report;
use rayos_http::Url;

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

settings! {
    pub(super) struct SyslogConfig: "syslog" {
        server: String => or_off(SyslogTarget::parse),
    }
    apply: apply_syslog
}

fn apply_syslog(cx: &mut KernelContext, target: Option<Option<SyslogTarget>>) {
    let boot = cx.boot_view().config.syslog.as_deref();
    let target = target.unwrap_or_else(|| SyslogTarget::parse(boot?).ok());
    // At boot, also send what was logged before the disk had been read.
    let cursor = if cx.has_started() {
        end_cursor(cx)
    } else {
        (0, 0)
    };
    cx.get_mut::<Exporter>().syslog.set_target(target, cursor);
}

fn syslog(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = String::from(call.text(0).unwrap_or_default());
    let answer = match or_off(SyslogTarget::parse)(&word)? {
        Some(target) => format!("new records are sent to {target}"),
        None => "stopped sending records".into(),
    };
    change_setting(call, cx, answer, move |it: &mut SyslogConfig| {
        it.server = Some(word)
    })
}

settings! {
    pub(super) struct OtlpConfig: "otlp" {
        url: String => or_off(parse_url),
    }
    apply: apply_otlp
}

fn apply_otlp(cx: &mut KernelContext, url: Option<Option<Url>>) {
    let boot = cx.boot_view().config.otlp.as_deref();
    let url = url.unwrap_or_else(|| parse_url(boot?).ok());
    let next = cx.spans.ended_count();
    cx.get_mut::<Exporter>().spans.set_url(url, next);
}

fn export(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let Some(word) = call.text(0).map(String::from) else {
        cx.get::<Exporter>().spans.show(report);
        return Ok(CommandOutcome::Done);
    };
    let answer = match or_off(parse_url)(&word)? {
        Some(url) => format!("new spans are sent to {url}"),
        None => "stopped sending spans".into(),
    };
    change_setting(call, cx, answer, move |it: &mut OtlpConfig| {
        it.url = Some(word)
    })
}
