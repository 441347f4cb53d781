//! `doctor`: checks for required tools and shows how to install missing ones.
//!
//! Each command calls [`ensure_installed`] once, with all of its purposes, before it compiles anything.

mod install;
mod needs;
mod remedy;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::bail;
use clap::ValueEnum;
use serde_json::{Value, json};

pub use needs::Purpose;
pub use needs::{find_compose, find_docker, postgres_home};

use crate::outcome::{Outcome, UserError};
use crate::table::Table;
use install::{Consent, InstallPlan};
use needs::ProbeResult;
use remedy::{HostSystem, InstallMethod};

/// Check for required tools and show how to install missing ones
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Install missing tools with apt-get (as root or through sudo), rustup and cargo
    #[arg(long)]
    install: bool,

    /// Install without asking; needed without a terminal
    #[arg(long, short, requires = "install")]
    yes: bool,

    /// Check only what this purpose needs (repeatable)
    #[arg(long = "for", value_name = "PURPOSE", value_enum)]
    purposes: Vec<Purpose>,

    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let purposes = if options.purposes.is_empty() {
        Purpose::value_variants()
    } else {
        &options.purposes
    };
    let mut findings = needs::probe_all(purposes);
    if options.yes {
        findings = install(purposes, findings, Consent::Everything)?;
    } else if options.install && is_interactive() {
        findings = install(purposes, findings, Consent::Ask)?;
    } else if options.install {
        fail_if_missing(purposes, &findings)?;
    }
    let system = HostSystem::inspect();
    if options.json {
        println!("{}", as_json(&findings, &system));
    } else {
        print!("{}", as_table(&findings, &system));
    }
    Ok(if missing(&findings).is_empty() {
        Outcome::Success.into()
    } else {
        Outcome::Unusable.into()
    })
}

/// Fails if tools are missing, and names the command that installs them.
pub fn require(purposes: &[Purpose]) -> anyhow::Result<()> {
    fail_if_missing(purposes, &needs::probe_all(purposes))
}

/// Like `require`, but on a terminal it offers to install what is missing.
pub fn ensure_installed(purposes: &[Purpose]) -> anyhow::Result<()> {
    if !is_interactive() {
        return require(purposes);
    }
    let findings = install(purposes, needs::probe_all(purposes), Consent::Ask)?;
    fail_if_missing(purposes, &findings)
}

/// Like `ensure_installed`, but without a terminal it installs unasked, if no password is needed. Only `test` may.
pub fn ensure_installed_unattended(purposes: &[Purpose]) -> anyhow::Result<()> {
    if is_interactive() {
        return ensure_installed(purposes);
    }
    let findings = install(purposes, needs::probe_all(purposes), Consent::Unattended)?;
    fail_if_missing(purposes, &findings)
}

fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Installs missing tools, and returns what is found afterwards.
fn install(
    purposes: &[Purpose],
    findings: Vec<ProbeResult>,
    consent: Consent,
) -> anyhow::Result<Vec<ProbeResult>> {
    let missing = missing(&findings);
    if missing.is_empty() {
        return Ok(findings);
    }

    let system = HostSystem::inspect();
    let plan = InstallPlan::new(&missing, &system)?;
    if consent == Consent::Unattended && plan.needs_root() && !system.can_install_unattended() {
        return Ok(findings);
    }

    let names: Vec<&str> = missing.iter().map(|finding| finding.need.name).collect();
    eprintln!("missing: {}", names.join(", "));
    plan.execute(&system, consent)?;
    Ok(needs::probe_all(purposes))
}

fn fail_if_missing(purposes: &[Purpose], findings: &[ProbeResult]) -> anyhow::Result<()> {
    let missing = missing(findings);
    if missing.is_empty() {
        return Ok(());
    }
    bail!(UserError(explain(
        purposes,
        &missing,
        &HostSystem::inspect()
    )))
}

fn missing(findings: &[ProbeResult]) -> Vec<&ProbeResult> {
    findings
        .iter()
        .filter(|finding| finding.version.is_none() && finding.need.is_mandatory())
        .collect()
}

fn explain(purposes: &[Purpose], missing: &[&ProbeResult], system: &HostSystem) -> String {
    let mut text = String::from("tools are missing");
    for finding in missing {
        let need = finding.need;
        let method = need.install_method(system).command_line(system);
        text.push_str(&format!("\n  {} ({}): {method}", need.name, need.serves));
    }

    let is_manual = |finding: &&ProbeResult| {
        matches!(
            finding.need.install_method(system),
            InstallMethod::Advice(_)
        )
    };
    if missing.iter().all(is_manual) {
        return text;
    }

    text.push_str("\nto install them, run: cargo xtask doctor --install --yes");
    for purpose in purposes {
        if missing
            .iter()
            .any(|finding| finding.need.purposes.contains(purpose))
        {
            text.push_str(&format!(" --for {}", purpose.name()));
        }
    }
    text
}

fn as_table(findings: &[ProbeResult], system: &HostSystem) -> String {
    let mut table = Table::new(["tool", "serves", "what for", "found", "install"]);
    for finding in findings {
        let need = finding.need;
        table.add_row([
            need.name.to_string(),
            need.purpose_names().join(", "),
            need.serves.to_string(),
            finding.version.clone().unwrap_or("missing".into()),
            finding.install_command(system).unwrap_or_default(),
        ]);
    }
    table.to_string()
}

fn as_json(findings: &[ProbeResult], system: &HostSystem) -> Value {
    let needs: Vec<Value> = findings
        .iter()
        .map(|finding| {
            let need = finding.need;
            json!({
                "name": need.name,
                "purposes": need.purpose_names(),
                "serves": need.serves,
                "required": need.is_mandatory(),
                "found": finding.version,
                "install": finding.install_command(system),
            })
        })
        .collect();
    json!({ "complete": missing(findings).is_empty(), "needs": needs })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(name: &str, version: Option<&str>) -> ProbeResult {
        let need = needs::REQUIRED_TOOLS
            .iter()
            .find(|need| need.name == name)
            .unwrap();
        ProbeResult {
            need,
            version: version.map(str::to_string),
        }
    }

    #[test]
    fn what_is_missing_comes_with_the_command_that_installs_it() {
        let findings = [finding("QEMU", None), finding("mtools", Some("4.0.33"))];
        let system = HostSystem::for_tests(true);
        let table = as_table(&findings, &system);
        let qemu = table.lines().find(|line| line.starts_with("QEMU")).unwrap();
        assert!(
            qemu.contains("missing") && qemu.contains("apt-get install"),
            "{qemu}"
        );
        let mtools = table
            .lines()
            .find(|line| line.starts_with("mtools"))
            .unwrap();
        assert!(
            mtools.contains("4.0.33") && !mtools.contains("apt-get"),
            "{mtools}"
        );
        let text = explain(
            &[Purpose::Build, Purpose::Run],
            &missing(&findings),
            &system,
        );
        assert!(
            text.contains("apt-get install -y qemu-system-x86"),
            "{text}"
        );
        assert!(text.ends_with("doctor --install --yes --for run"), "{text}");
    }

    #[test]
    fn the_document_says_the_same_as_the_table() {
        let findings = [finding("QEMU", None), finding("mtools", Some("4.0.33"))];
        let document = as_json(&findings, &HostSystem::for_tests(true));
        assert_eq!(document["complete"], false);
        assert_eq!(document["needs"][0]["found"], Value::Null);
        assert_eq!(document["needs"][1]["install"], Value::Null);
    }

    #[test]
    fn optional_tools_do_not_count_as_missing() {
        assert!(missing(&[finding("gdb", None)]).is_empty());
    }
}
