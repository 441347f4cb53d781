//! `doctor`: checks for required tools and shows how to install missing ones.

mod install;
mod needs;
mod remedy;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use anyhow::bail;
use clap::ValueEnum;
use serde_json::{Value, json};

pub use needs::Purpose;
pub use needs::postgres_home;

use crate::outcome::{Outcome, UserError};
use crate::table::Table;
use install::{ConfirmFn, InstallPlan};
use needs::ProbeResult;
use remedy::HostSystem;

/// Check for required tools and show how to install missing ones
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Install missing tools with apt-get (as root or through sudo), rustup and cargo
    #[arg(long)]
    install: bool,

    /// Do not ask before installing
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
    let system = HostSystem::inspect();
    if options.install {
        let confirm: &ConfirmFn = if options.yes { &|_| Ok(()) } else { &confirm };
        findings = install(purposes, findings, &system, confirm)?;
    }
    if options.json {
        println!("{}", as_json(&findings, &system));
    } else {
        print!("{}", as_table(&findings, &system));
    }
    Ok(match missing(&findings).is_empty() {
        true => Outcome::Success.into(),
        false => Outcome::Unusable.into(),
    })
}

/// Fails if tools are missing, listing them with their install commands.
pub fn require(purposes: &[Purpose]) -> anyhow::Result<()> {
    let findings = needs::probe_all(purposes);
    let missing = missing(&findings);
    if missing.is_empty() {
        return Ok(());
    }
    bail!(UserError(explain(&missing, &HostSystem::inspect())))
}

/// Like `require`, but installs missing tools. On a terminal, it asks first. Without a terminal, it installs only if no
/// password is needed.
pub fn ensure_installed(purposes: &[Purpose]) -> anyhow::Result<()> {
    let findings = needs::probe_all(purposes);
    let missing = missing(&findings);
    if missing.is_empty() {
        return Ok(());
    }
    let system = HostSystem::inspect();
    if !is_interactive() && !system.can_install_unattended() {
        bail!(UserError(explain(&missing, &system)));
    }
    install(purposes, findings, &system, &confirm)?;
    require(purposes)
}

fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks the user for confirmation, and fails if they decline. Without a terminal, succeeds without asking.
fn confirm(question: &str) -> anyhow::Result<()> {
    if !is_interactive() {
        return Ok(());
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        bail!(UserError(
            "cancelled; `cargo xtask doctor` lists what is missing".to_string()
        ));
    }
    Ok(())
}

/// Installs missing tools and probes again, until no more progress is made.
///
/// One round may not be enough. For example, a newly installed compiler needs its own clippy.
fn install(
    purposes: &[Purpose],
    mut findings: Vec<ProbeResult>,
    system: &HostSystem,
    confirm: &ConfirmFn,
) -> anyhow::Result<Vec<ProbeResult>> {
    let mut tried = Vec::new();
    loop {
        let missing = missing(&findings);
        let names: Vec<&str> = missing.iter().map(|finding| finding.need.name).collect();
        if missing.is_empty() || names == tried {
            return Ok(findings);
        }
        eprintln!("missing: {}", names.join(", "));
        InstallPlan::new(&missing, system)?.execute(system, confirm)?;
        tried = names;
        findings = needs::probe_all(purposes);
    }
}

fn missing(findings: &[ProbeResult]) -> Vec<&ProbeResult> {
    findings
        .iter()
        .filter(|finding| finding.version.is_none() && finding.need.is_mandatory())
        .collect()
}

fn explain(missing: &[&ProbeResult], system: &HostSystem) -> String {
    let mut text = String::new();
    for finding in missing {
        let need = finding.need;
        text.push_str(&format!(
            "missing: {} ({}): {}\n",
            need.name,
            need.serves,
            need.install_method(system).command_line(system)
        ));
    }
    text.push_str("`cargo xtask doctor --install` installs everything");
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
        let system = HostSystem::for_tests("debian", "12", true);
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
        assert!(
            explain(&missing(&findings), &system).contains("apt-get install -y qemu-system-x86")
        );
    }

    #[test]
    fn the_document_says_the_same_as_the_table() {
        let findings = [finding("QEMU", None), finding("mtools", Some("4.0.33"))];
        let document = as_json(&findings, &HostSystem::for_tests("debian", "12", true));
        assert_eq!(document["complete"], false);
        assert_eq!(document["needs"][0]["found"], Value::Null);
        assert_eq!(document["needs"][1]["install"], Value::Null);
    }

    #[test]
    fn optional_tools_do_not_count_as_missing() {
        assert!(missing(&[finding("gdb", None)]).is_empty());
    }
}
