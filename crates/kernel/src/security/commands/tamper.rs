//! `debug audit`: damages the trail, so that its verification is seen at work.

use crate::security::Security;
use crate::security::audit::{Change, Tamper};
use crate::subsystem::*;
use rayos_base::report::Report;

const NUMBER: Word = Word::Number {
    least: 0,
    most: u64::MAX,
};

pub const ROWS: Rows = &[more(
    "debug",
    actions! {
        "audit change" [required("NUMBER", NUMBER)] "change the text of an audit entry",
            ADMINISTER, change(audit_change);
        "audit drop" [required("NUMBER", NUMBER)] "delete an audit entry",
            ADMINISTER, change(audit_drop);
        "audit reorder" [required("NUMBER", NUMBER)] "swap an audit entry with the next one",
            ADMINISTER, change(audit_reorder);
        "audit insert" [required("NUMBER", NUMBER)] "insert a forged entry before an audit entry",
            ADMINISTER, change(audit_insert);
        "audit rewrite" [required("NUMBER", NUMBER)]
            "change an audit entry, and compute all hashes from there on again",
            ADMINISTER, change(audit_rewrite);
    },
)];

const OFF: &str = "debug commands are disabled; boot with debug=1 to enable them";

fn audit_change(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    break_trail_by(Tamper::Change, call, around, report)
}

fn audit_drop(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    break_trail_by(Tamper::Drop, call, around, report)
}

fn audit_reorder(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    break_trail_by(Tamper::Reorder, call, around, report)
}

fn audit_insert(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    break_trail_by(Tamper::Insert, call, around, report)
}

fn audit_rewrite(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    break_trail_by(Tamper::Rewrite, call, around, report)
}

/// Not the machine but its memory of what was done.
fn break_trail_by(
    how: Tamper,
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    if !around.boot().config.is_debug {
        return Err(Failure::new(format_args!("{OFF}")));
    }
    let number = call.number(0).unwrap_or_default();
    let trail = &mut around.get_mut::<Security>().audit;
    trail.apply(Change::Tamper { how, number })?;
    report.text("").line(match how {
        Tamper::Rewrite => "done; only older anchors show it: audit verify, audit notary",
        _ => "done; audit verify will detect it",
    });
    Ok(Then::Done)
}
