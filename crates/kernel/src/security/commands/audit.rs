//! `audit`: searches, verifies and exports the audit trail.

use crate::security::Security;
use crate::security::audit::FILTERS_OFFERED;
use crate::security::audit::{Change, Entry, Filter, Sealed};
use crate::subsystem::*;
use rayos_base::digest::Hex;
use rayos_base::fixed::Vec;
use rayos_base::limits::REPORT_TEXT_BYTES;
use rayos_base::report::Report;
use rayos_base::report::Value;

const COUNT: Word = Word::Number {
    least: 1,
    most: SHOWN_MAX as u64,
};
const NUMBER: Word = Word::Number {
    least: 0,
    most: u64::MAX,
};
const CLAUSES: Word = Word::Phrase(|_, offer| FILTERS_OFFERED.iter().for_each(|word| offer(word)));

pub const ROWS: Rows = &[more(
    "audit",
    actions! {
        "tail" [optional("COUNT", COUNT)] "show the newest entries", AUDIT, look(tail);
        "filter" [any_number_of("CLAUSE", CLAUSES)]
            "show the newest matching entries, as in filter outcome=denied since=10m",
            AUDIT, look(filter);
        "export" [optional("FROM", NUMBER)]
            "export a page of entries as JSON lines, to verify them elsewhere", AUDIT, look(export);
        "anchor" [] "extend PCR 12 with the head of the trail now", ADMINISTER, change(anchor);
        "anchors" [] "list the latest anchors in PCR 12", AUDIT, look(anchors);
    },
)];

/// Entries that fit into one report.
pub const SHOWN_MAX: usize = 256;
const SHOWN: u64 = 16;
/// Leaves room in the report's text buffer for a separator byte per line.
const EXPORT_BYTES: usize = REPORT_TEXT_BYTES - 1024;

fn tail(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let count = call.number(0).unwrap_or(SHOWN) as usize;
    let chain = around.get::<Security>().audit.chain();
    let skipped = chain.len().saturating_sub(count);
    let entries = chain.iter().skip(skipped);
    report_entries(entries.map(|sealed| &sealed.entry), report);
    Ok(())
}

fn filter(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let filter = Filter::parse(call.arguments).map_err(|(word, error)| {
        Failure::malformed(format_args!("invalid filter \"{}\"; {error}", shown(word)))
    })?;
    let now = around.now();
    let chain = around.get::<Security>().audit.chain();
    let matching = || {
        chain
            .iter()
            .filter(|sealed| filter.fits(now, &sealed.entry))
    };
    let mut newest: Vec<&Sealed, SHOWN_MAX> = Vec::new();
    for sealed in matching().rev() {
        if newest.push(sealed).is_err() {
            break;
        }
    }
    report
        .fields("")
        .value("fitting", matching().count())
        .value("shown", newest.len());
    report_entries(newest.iter().rev().map(|sealed| &sealed.entry), report);
    Ok(())
}

fn report_entries<'e>(entries: impl Iterator<Item = &'e Entry>, report: &mut Report) {
    let columns = &[
        "number", "at_ns", "level", "kind", "subject", "verb", "object", "outcome", "times", "text",
    ];
    let mut table = report.table("entries", columns);
    for entry in entries {
        table.row(cells! {
            entry.number, entry.at, entry.level.name(), entry.kind.name(),
            format_args!("{}", entry.subject), entry.verb.name(), entry.object.as_str(),
            entry.outcome.name(), entry.times, entry.text.as_str()
        });
    }
}

fn export(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let chain = around.get::<Security>().audit.chain();
    let mut lines = report.text("");
    let from = call.number(0).unwrap_or_default();
    chain.export(from, EXPORT_BYTES, &mut |line| {
        lines.line(line);
    });
    Ok(())
}

fn anchor(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    around.get_mut::<Security>().audit.apply(Change::Anchor)?;
    report
        .text("")
        .line("anchoring the head in PCR 12; see audit anchors for the result");
    Ok(Then::Done)
}

fn anchors(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let trail = &around.get::<Security>().audit;
    let columns = &["number", "at_ns", "entries", "in", "still_kept", "head"];
    let mut table = report.table("anchors in PCR 12", columns);
    for record in trail.anchors().records() {
        let place = match record.result {
            Ok(place) => place.name(),
            Err(error) => error.reason(),
        };
        let is_kept = trail.chain().hash_at(record.anchor.entries).is_some();
        table.row(cells! {
            record.number, record.at, record.anchor.entries, place, Value::Bool(is_kept),
            format_args!("{}", Hex(&record.anchor.head))
        });
    }
    Ok(())
}
