//! `audit compliance`: the requirements, their state, and violations.

use crate::security::{Lookup, Security};
use crate::subsystem::*;
use rayos_audit::compliance::{ComplianceStatus, RequirementState};
use rayos_base::report::Report;
use rayos_base::report::Value;

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "audit",
    actions! {
        "compliance" [] "show the compliance requirements and their violations", READ_ONLY, read_only(run);
    },
)];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let compliance = &cx.get::<Security>().compliance;
    let rows = compliance.requirements();
    let count = |wanted: fn(&ComplianceStatus) -> bool| {
        let matching = rows.iter().filter(|row| wanted(&row.status));
        matching.count()
    };
    report
        .fields("compliance")
        .value("met", count(|status| *status == ComplianceStatus::Met))
        .value(
            "violated",
            count(|status| matches!(status, ComplianceStatus::Violated(_))),
        )
        .value(
            "unknown",
            count(|status| *status == ComplianceStatus::Unknown),
        );
    report_requirements(rows, report);
    let columns = columns![started_at_ns ended_at_ns requirement reason];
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

fn report_requirements(rows: &[RequirementState], report: &mut Report) {
    let columns = columns![requirement state since_at_ns violations last_at_ns description];
    let mut table = report.table("requirements", columns);
    for row in rows {
        let last = row.last_violation.map(Value::from);
        table.row(cells! {
            row.requirement.name(), row.status.name(), row.since, row.violations,
            last.unwrap_or(Value::Text("never")), row.requirement.description()
        });
    }
}
