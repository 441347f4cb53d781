//! `audit status`, `earlier`, `verify`, `log-previous`: what outlives a boot.

use crate::persist::log::Chronicle;
use crate::persist::log::{self, Run, Wish};
use crate::security::Security;
use crate::security::audit::{AuditTrail, Kind, Level, Outcome as Ending, VERIFY_LIMIT};
use crate::storage::Storage;
use crate::subsystem::*;
use rayos_base::digest::Hex;
use rayos_base::limits::CHRONICLE_SHOWN_MAX;
use rayos_base::oneshot::Reply;
use rayos_base::report::Report;
use rayos_wal::LogArea;
use rayos_wal::LogStateView;

const COUNT: Word = Word::Number {
    least: 1,
    most: CHRONICLE_SHOWN_MAX as u64,
};

pub const ROWS: Rows = &[
    command(
        Group::Observe,
        "log-previous",
        "show the kernel log of the previous boot, and why it ended",
        "The log is read from disk. A panic is known unless the machine was switched off since then; log panic shows its whole report.",
        &[only(&[], AUDIT, change(previous))],
    ),
    command(
        Group::Security,
        "audit",
        "search, verify and export the audit trail",
        "Entries form a hash chain. They are kept in memory and, if a disk is in use, on that disk. COUNT defaults to 16. CLAUSE is kind=KIND, level=LEVEL, level>=LEVEL, subject=NAME, verb=VERB, outcome=OUTCOME, since=10m or text=TEXT; entries must match all clauses. An export consists of pages of JSON lines, which cargo xtask audit FILE verifies.",
        actions! {
            "status" [] "show the size and head of the trail, its last verification and anchor",
                LOOK, look(status);
            "earlier" [optional("COUNT", COUNT)]
                "show the newest entries of earlier boots, from disk", AUDIT, change(earlier);
            "verify" [] "verify the hash chain in memory and on disk", AUDIT, change(verify);
        },
    ),
];

const SHOWN: u64 = 16;

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let trail = &around.get::<Security>().audit;
    let (head, kept) = (trail.head(), trail.chain().len() as u64);
    report
        .fields("audit")
        .count("entries", head.entries)
        .count("kept", kept)
        .count("first", head.entries - kept)
        .value("head", format_args!("{}", Hex(&head.hash)))
        .text("kept_in", kept_in(around))
        .count(
            "operations_denied",
            trail.operations_denied(&around.handlers),
        )
        .count("device_records_missed", trail.device_records_missed());
    report_kept(around, report);
    let trail = &around.get::<Security>().audit;
    report_verification(trail, report);
    report_anchors(trail, report);
    let counts = trail.counts();
    let levels = Level::NAMES.iter().zip(counts.by_level);
    report_counts(report, "levels", &["level", "times"], levels);
    let kinds = Kind::NAMES.iter().zip(counts.by_kind);
    report_counts(report, "kinds", &["kind", "times"], kinds);
    let outcomes = Ending::NAMES.iter().zip(counts.by_outcome);
    report_counts(report, "outcomes", &["outcome", "times"], outcomes);
    Ok(())
}

fn kept_in(around: &Around) -> &'static str {
    match around.get::<Storage>().home.logs() {
        None => "memory only; lost at power-off",
        Some(logs) if logs.get(&LogArea::AUDIT).is_open() => "memory and disk",
        Some(_) => "memory only; the audit log on disk is not available",
    }
}

/// The entries stored on disk, of this boot and of earlier ones.
fn report_kept(around: &Around, report: &mut Report) {
    let Some(logs) = around.get::<Storage>().home.logs() else {
        return;
    };
    let (log, keeper) = (
        logs.get(&LogArea::AUDIT).view(),
        around.get::<Chronicle>().trail(),
    );
    let mut fields = report.fields("on disk");
    fields.text("log", log.state.name());
    match log.state {
        LogStateView::Damaged(damage) => fields.value("reason", format_args!("{damage}")),
        LogStateView::Failed(error) => fields.value("reason", format_args!("{error}")),
        LogStateView::Recovering | LogStateView::Open => &mut fields,
    };
    fields
        .value("boot", keeper.boot())
        .count("entries_of_earlier_boots", keeper.past().entries)
        .count("earlier_boots", keeper.past().boots)
        .count("entries_of_this_boot", keeper.kept())
        .count("entries_missed", keeper.missed())
        .count("records_that_made_room", log.counters.given_up)
        .count("records_unreadable", keeper.past().unreadable);
}

fn earlier(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let count = call.number(0).unwrap_or(SHOWN);
    Ok(read(Wish::Trail { count }))
}

/// Shows what is on the disk.
pub fn read(wish: Wish) -> Then {
    Then::wait(log::LIMIT, async move |mut cx| {
        cx.until(is_disk_ready).await;
        let run = cx.ask(|around, reply| begin(around, wish, reply)).await?;
        cx.show(|report| run.report(report));
        Ok(())
    })
}

fn is_disk_ready(around: &Around) -> bool {
    !around.get::<Storage>().is_preparing()
}

fn begin(around: &mut Around, wish: Wish, reply: Reply<Run>) -> Result<(), &'static str> {
    around.with(|chronicle: &mut Chronicle, around| {
        chronicle.start(reply, wish, around.get::<Storage>().home.logs())
    })
}

fn report_verification(trail: &AuditTrail, report: &mut Report) {
    let verification = trail.verification();
    let last = verification.last();
    let mut fields = report.fields("last verification");
    fields.value("verified_at_ns", last.map(|last| last.at));
    match last.map(|last| last.result) {
        None => fields.unknown("result"),
        Some(Ok(_)) => fields.text("result", "the chain is intact"),
        Some(Err(finding)) => fields.value("result", format_args!("{finding}")),
    };
    let whole = last.and_then(|last| last.result.ok());
    fields
        .value("entries", whole.map(|whole| whole.entries))
        .value("slices", last.map(|last| last.slices))
        .count("with_findings", verification.findings());
}

fn report_anchors(trail: &AuditTrail, report: &mut Report) {
    let anchors = trail.anchors();
    let newest = anchors.newest();
    let place = newest.and_then(|record| record.result.ok());
    report
        .fields("anchors in PCR 12")
        .value("newest_at_ns", newest.map(|record| record.at))
        .value("newest_in", place.map(|place| place.name()))
        .count("entries_anchored", anchors.entries_anchored())
        .count("entries_behind", anchors.entries_behind(&trail.head()))
        .value("on_its_way", anchors.is_on_its_way())
        .count("refused", anchors.refused())
        .count("left_without_one", trail.left_unanchored());
}

fn report_counts<'n>(
    report: &mut Report,
    title: &'static str,
    columns: &'static [&'static str],
    rows: impl Iterator<Item = (&'n &'static str, u64)>,
) {
    let mut table = report.table(title, columns);
    for (name, times) in rows {
        table.row(&[(*name).into(), times.into()]);
    }
}

fn verify(_: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    Ok(Then::wait(VERIFY_LIMIT, async |mut cx| {
        cx.until(is_disk_ready).await;
        let has_disk = cx.with(|around, _| around.get::<Storage>().home.logs().is_some());
        let on_disk = match has_disk {
            true => Some(cx.begin(|around, reply| begin(around, Wish::Check, reply))?),
            false => None,
        };
        let verified = cx.ask(|around, reply| {
            around.get_mut::<Security>().audit.verify(reply);
            Ok::<_, Failure>(())
        });
        let verified = verified.await?;
        let is_intact = cx.show(|report| {
            verified.report(report);
            report.error().is_none()
        });
        if let Some(on_disk) = on_disk.filter(|_| is_intact) {
            let run = on_disk.await?;
            cx.show(|report| run.report(report));
        }
        Ok(())
    }))
}

/// Those of the boot before, from the disk that is in use.
fn previous(_: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let Some(panic) = around.boot().last_panic.clone() else {
        return Ok(read(Wish::Messages));
    };
    Ok(Then::wait(log::LIMIT, async move |mut cx| {
        cx.until(is_disk_ready).await;
        if let Ok(answer) = cx.begin(|around, reply| begin(around, Wish::Messages, reply)) {
            let run = answer.await?;
            cx.show(|report| run.report(report));
        }
        cx.show(|report| {
            if report.error().is_some() {
                // The panic is known without the disk, too.
                report.clear();
            }
            panic.show(report);
        });
        Ok(())
    }))
}
