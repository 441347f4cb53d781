//! `audit compliance`: the requirements, their state, and violations.

use crate::security::Security;
use crate::security::audit::compliance::{Row, Standing};
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::report::Value;

pub const ROWS: Rows = &[more(
    "audit",
    actions! {
        "compliance" [] "show the compliance requirements and their violations", LOOK, look(run);
    },
)];

fn run(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let compliance = &around.get::<Security>().compliance;
    let rows = compliance.rows();
    let count = |wanted: fn(&Standing) -> bool| {
        let matching = rows.iter().filter(|row| wanted(&row.standing));
        matching.count()
    };
    report
        .fields("compliance")
        .value("met", count(|standing| *standing == Standing::Met))
        .value(
            "violated",
            count(|standing| matches!(standing, Standing::Violated(_))),
        )
        .value("unknown", count(|standing| *standing == Standing::Unknown));
    report_requirements(rows, report);
    let columns = &["began_at_ns", "ended_at_ns", "requirement", "reason"];
    let mut table = report.table("violations", columns);
    for violation in compliance.violations() {
        let ended = violation.ended.map(Value::from);
        table.row(cells! {
            violation.began, ended.unwrap_or(Value::Text("ongoing")), violation.requirement.name(),
            violation.reason
        });
    }
    Ok(())
}

fn report_requirements(rows: &[Row], report: &mut Report) {
    let columns = columns![requirement state since_at_ns violations last_at_ns demand];
    let mut table = report.table("requirements", columns);
    for row in rows {
        let last = row.last_violation.map(Value::from);
        table.row(cells! {
            row.requirement.name(), row.standing.name(), row.since, row.violations,
            last.unwrap_or(Value::Text("never")), row.requirement.demand()
        });
    }
}
