//! `debug audit`: corrupts the trail to exercise its verification.

use crate::security::{Lookup, Security};
use crate::subsystem::*;
use rayos_audit::TamperKind;
use rayos_base::report::Report;

const NUMBER: ArgumentKind = ArgumentKind::Number {
    min: 0,
    max: u64::MAX,
};

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "debug",
    actions! {
        "audit change" [required("NUMBER", NUMBER)] "change the text of an audit entry",
            ADMINISTER, mutating(|call, cx, report| tamper_with_trail(TamperKind::Change, call, cx, report));
        "audit drop" [required("NUMBER", NUMBER)] "delete an audit entry",
            ADMINISTER, mutating(|call, cx, report| tamper_with_trail(TamperKind::Drop, call, cx, report));
        "audit reorder" [required("NUMBER", NUMBER)] "swap an audit entry with the next one",
            ADMINISTER, mutating(|call, cx, report| tamper_with_trail(TamperKind::Reorder, call, cx, report));
        "audit insert" [required("NUMBER", NUMBER)] "insert a forged entry before an audit entry",
            ADMINISTER, mutating(|call, cx, report| tamper_with_trail(TamperKind::Insert, call, cx, report));
        "audit rewrite" [required("NUMBER", NUMBER)]
            "change an audit entry, and compute all hashes from there on again",
            ADMINISTER, mutating(|call, cx, report| tamper_with_trail(TamperKind::Rewrite, call, cx, report));
    },
)];

/// Corrupts an audit entry; requires `debug=1`.
fn tamper_with_trail(
    how: TamperKind,
    call: &Call,
    cx: &mut KernelContext,
    report: &mut Report,
) -> CommandResult {
    cx.check_debug()?;
    let number = call.number(0).unwrap_or_default();
    let trail = &mut cx.get_mut::<Security>().audit;
    trail.tamper(how, number)?;
    report.text("").line(match how {
        TamperKind::Rewrite => "done; only older anchors show it: audit verify, audit notary",
        _ => "done; audit verify will detect it",
    });
    Ok(CommandOutcome::Done)
}
