//! Commands for persisted logs: `log previous` and parts of `audit`.

use super::Lookup;
use crate::persist::limits::PERSISTENT_LOG_SHOWN_MAX;
use crate::persist::log::PersistentLog;
use crate::persist::log::{self, LogQuery, LogQueryRequest};
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::*;
use rayos_audit::{AuditTrail, Kind, Level, Outcome as AuditOutcome, VERIFY_TIMEOUT};
use rayos_base::digest::Hex;
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;
use rayos_wal::LogArea;
use rayos_wal::LogState;

const COUNT: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: PERSISTENT_LOG_SHOWN_MAX as u64,
    },
)
.named("--count");

pub(super) const COMMANDS: CommandTable = &[
    extend_command(
        "log",
        actions! {
            "previous" [] "read the log of the previous boot from the disk, and why it ended", AUDIT, mutating(previous);
        },
    ),
    command(
        Group::Security,
        "audit",
        "search, verify and export the audit trail",
        "Entries form a hash chain. They are kept in memory and, if a disk is in use, on that disk. COUNT defaults to 16. An export consists of pages of JSON lines, which cargo xtask audit FILE verifies in the source tree.",
        actions! {
            "status" [] "show the size and head of the trail, its last verification and anchor",
                READ_ONLY, read_only(status);
            "earlier" [COUNT]
                "show the newest entries of earlier boots, from disk", AUDIT, mutating(earlier);
            "verify" [] "verify the hash chain in memory and on disk", AUDIT, mutating(verify);
        },
    ).with_examples(&["audit filter --outcome denied --since 10m", "audit verify"]),
];

const COUNT_DEFAULT: u64 = 16;

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let security = cx.get::<Security>();
    let trail = &security.audit;
    let head = trail.head();
    let retained = trail.chain().len() as u64;
    report
        .fields("audit")
        .count("entries", head.entries)
        .count("kept", retained)
        .count("first", head.entries - retained)
        .value("head", format_args!("{}", Hex(&head.hash)))
        .text("stored_in", stored_in(cx))
        .count(
            "operations_denied",
            security.operations_denied(&cx.handlers),
        )
        .count(
            "device_records_missed",
            security.device_audit.missed_count(),
        );

    report_persisted(cx, report);
    report_verification(trail, report);
    report_anchors(trail, report);

    let counts = trail.counts();
    let levels = Level::NAMES.iter().zip(counts.by_level);
    report_counts(report, "levels", &["level", "count"], levels);
    let kinds = Kind::NAMES.iter().zip(counts.by_kind);
    report_counts(report, "kinds", &["kind", "count"], kinds);
    let outcomes = AuditOutcome::NAMES.iter().zip(counts.by_outcome);
    report_counts(report, "outcomes", &["outcome", "count"], outcomes);
    Ok(())
}

fn stored_in(cx: &KernelContext) -> &'static str {
    match cx.get::<Storage>().system_disk.logs() {
        None => "memory only; lost at power-off",
        Some(logs) if logs.get(&LogArea::AUDIT).is_open() => "memory and disk",
        Some(_) => "memory only; the audit log on disk is not available",
    }
}

/// Reports how many audit entries are stored on disk, from this boot and from earlier ones.
fn report_persisted(cx: &KernelContext, report: &mut Report) {
    let Some(logs) = cx.get::<Storage>().system_disk.logs() else {
        return;
    };
    let log = logs.get(&LogArea::AUDIT).view();
    let writer = &cx.get::<PersistentLog>().trail;
    let mut fields = report.fields("on disk");
    fields.text("log", log.state.name());
    match log.state {
        LogState::Damaged(damage) => fields.value("reason", format_args!("{damage}")),
        LogState::Failed(error) => fields.value("reason", format_args!("{error}")),
        LogState::Recovering | LogState::Open => &mut fields,
    };
    fields
        .value("boot", writer.boot_number())
        .count("entries_of_earlier_boots", writer.past.entries)
        .count("earlier_boots", writer.past.boots)
        .count("entries_of_this_boot", writer.persisted)
        .count("entries_missed", writer.missed)
        .count("records_dropped", log.counters.evicted)
        .count("records_unreadable", writer.past.malformed);
}

fn earlier(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let count = call.number(COUNT).unwrap_or(COUNT_DEFAULT);
    Ok(run_query(LogQueryRequest::Trail { count }))
}

/// Runs a query and shows its result.
pub(super) fn run_query(request: LogQueryRequest) -> CommandOutcome {
    CommandOutcome::wait(log::TIMEOUT, async move |mut cx| {
        cx.wait_until(is_storage_ready).await;
        let query = cx
            .request(|kernel, reply| begin(kernel, request, reply))
            .await?;
        cx.with_report(|report| query.write_report(report));
        Ok(())
    })
}

fn begin(
    cx: &mut KernelContext,
    request: LogQueryRequest,
    reply: Sender<LogQuery>,
) -> Result<(), &'static str> {
    cx.with(|persistent_log: &mut PersistentLog, cx| {
        persistent_log.start_query(reply, request, cx.get::<Storage>().system_disk.logs())
    })
}

fn report_verification(trail: &AuditTrail, report: &mut Report) {
    let verification = trail.verification();
    let last = verification.last_result();
    let mut fields = report.fields("last verification");
    fields.value("verified_at_ns", last.map(|last| last.at));
    match last.map(|last| last.result) {
        None => fields.unknown("result"),
        Some(Ok(_)) => fields.text("result", "the chain is intact"),
        Some(Err(finding)) => fields.value("result", format_args!("{finding}")),
    };
    let verified = last.and_then(|last| last.result.ok());
    fields
        .value("entries", verified.map(|verified| verified.entries))
        .value("slices", last.map(|last| last.slices))
        .count("failed", verification.failure_count());
}

fn report_anchors(trail: &AuditTrail, report: &mut Report) {
    let anchors = trail.anchors();
    let newest = anchors.newest_successful();
    let location = newest.and_then(|record| record.result.ok());
    report
        .fields("anchors in PCR 12")
        .value("newest_at_ns", newest.map(|record| record.at))
        .value("newest_in", location.map(|location| location.name()))
        .count("entries_anchored", anchors.entries_anchored())
        .count(
            "entries_not_anchored",
            anchors.entries_unanchored(&trail.head()),
        )
        .value("pending", anchors.is_pending())
        .count("refused", anchors.failure_count())
        .count("dropped_unanchored", trail.evicted_unanchored());
}

fn report_counts<'n>(
    report: &mut Report,
    title: &'static str,
    columns: &'static [&'static str],
    rows: impl Iterator<Item = (&'n &'static str, u64)>,
) {
    let mut table = report.table(title, columns);
    for (name, times) in rows {
        table.row(cells! { *name, times });
    }
}

fn verify(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(VERIFY_TIMEOUT, async |mut cx| {
        cx.wait_until(is_storage_ready).await;
        let has_disk = cx.with(|kernel, _| kernel.get::<Storage>().system_disk.logs().is_some());
        let on_disk = if has_disk {
            Some(cx.start_request(|kernel, reply| begin(kernel, LogQueryRequest::Check, reply))?)
        } else {
            None
        };
        let verified = cx.request(|kernel, reply| {
            kernel
                .get_mut::<Security>()
                .audit
                .request_verification(reply);
            Ok::<_, Failure>(())
        });
        let verified = verified.await?;
        let is_intact = cx.with_report(|report| {
            verified.write_report(report);
            report.error().is_none()
        });
        if let Some(on_disk) = on_disk.filter(|_| is_intact) {
            let query = on_disk.await?;
            cx.with_report(|report| query.write_report(report));
        }
        Ok(())
    }))
}

/// Shows the previous boot's log from the system disk, and its panic if there was one.
fn previous(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let Some(panic) = kernel.boot_view().last_panic.clone() else {
        return Ok(run_query(LogQueryRequest::Messages));
    };
    Ok(CommandOutcome::wait(log::TIMEOUT, async move |mut cx| {
        cx.wait_until(is_storage_ready).await;
        if let Ok(receiver) =
            cx.start_request(|kernel, reply| begin(kernel, LogQueryRequest::Messages, reply))
        {
            let query = receiver.await?;
            cx.with_report(|report| query.write_report(report));
        }
        cx.with_report(|report| {
            if report.error().is_some() {
                // Discard the disk error: the panic report does not depend on the disk.
                report.clear();
            }
            panic.show(report);
        });
        Ok(())
    }))
}
