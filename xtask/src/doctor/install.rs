//! Installs missing tools with rustup, apt-get, cargo and micromamba.

use std::io;
use std::process::Command;
use std::time::Duration;

use anyhow::{bail, ensure};

use super::needs::ProbeResult;
use super::remedy::{HostSystem, InstallMethod, Privilege};
use crate::deadline::Deadline;
use crate::outcome::UserError;
use crate::{linux, process, progress, workspace};

const RUSTUP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const QEMU: &str = "qemu-system-x86";
const QEMU_UTILITIES: &str = "qemu-utils";

/// What the user has agreed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// Nothing yet; there is a terminal to ask at.
    Ask,
    /// Whatever needs no password, because nobody is there to type one.
    Unattended,
    Everything,
}

/// Installation steps.
#[derive(Debug, Default)]
pub struct InstallPlan {
    rustup: Vec<String>,
    packages: Vec<&'static str>,
    crates: Vec<&'static str>,
    conda: Vec<&'static str>,
    wants_linux_kernel: bool,
}

impl InstallPlan {
    /// Plans the installation of the `missing` tools. Fails if a tool must be installed by hand.
    pub fn new(missing: &[&ProbeResult], system: &HostSystem) -> anyhow::Result<InstallPlan> {
        let mut plan = InstallPlan::default();
        for finding in missing {
            match finding.need.install_method(system) {
                InstallMethod::Packages(names) => plan.add_packages(&names),
                InstallMethod::Rustup(arguments) => plan.rustup.push(arguments),
                InstallMethod::Crate(arguments) => plan.crates.push(arguments),
                InstallMethod::Conda(name) => plan.conda.push(name),
                InstallMethod::LinuxKernel => plan.wants_linux_kernel = true,
                InstallMethod::Advice(text) => {
                    bail!(UserError(format!("missing: {}; {text}", finding.need.name)))
                }
            }
        }
        if plan.needs_root() && system.privilege == Privilege::None {
            bail!(UserError(format!(
                "packages are missing, and so is sudo; as root, run: apt-get install -y {}",
                plan.packages.join(" ")
            )));
        }
        Ok(plan)
    }

    pub fn needs_root(&self) -> bool {
        !self.packages.is_empty()
    }

    /// One line for each step, in the order of `execute`.
    fn steps(&self, system: &HostSystem) -> Vec<String> {
        let mut steps = Vec::new();
        for arguments in &self.rustup {
            steps.push(format!("rustup {arguments}"));
        }
        if !self.packages.is_empty() {
            steps.push(InstallMethod::Packages(self.packages.clone()).command_line(system));
        }
        if self.may_change_qemu_utilities(system) {
            steps.push(format!(
                "upgrade or downgrade {QEMU_UTILITIES}, if its version differs from QEMU's"
            ));
        }
        for arguments in &self.crates {
            let line = InstallMethod::Crate(arguments).command_line(system);
            steps.push(format!("{line} (takes some minutes)"));
        }
        for name in &self.conda {
            steps.push(InstallMethod::Conda(name).command_line(system));
        }
        if self.wants_linux_kernel {
            steps.push(InstallMethod::LinuxKernel.command_line(system));
        }
        steps
    }

    fn may_change_qemu_utilities(&self, system: &HostSystem) -> bool {
        system.has_qemu_utilities && self.packages.contains(&QEMU)
    }

    /// Lists the steps, asks once if it must, and runs them.
    pub fn execute(&self, system: &HostSystem, consent: Consent) -> anyhow::Result<()> {
        eprintln!("xtask will:");
        for step in self.steps(system) {
            eprintln!("  {step}");
        }
        if consent == Consent::Ask {
            confirm()?;
        }

        for arguments in &self.rustup {
            rustup(arguments)?;
        }
        if !self.packages.is_empty() {
            self.install_packages(system)?;
        }

        for arguments in &self.crates {
            let mut cargo = workspace::cargo();
            cargo.args(["install", "--locked"]);
            cargo.args(arguments.split(' '));
            progress::run(
                "cargo install",
                &mut cargo,
                Deadline::after(INSTALL_TIMEOUT),
            )?;
        }

        for package in &self.conda {
            let name = package.split_once('=').map_or(*package, |(name, _)| name);
            let mut create = Command::new("micromamba");
            create.args(["create", package, "-y", "-c", "conda-forge", "-p"]);
            create.arg(workspace::cache_root().join(name));
            process::checked_output(&mut create, INSTALL_TIMEOUT)?;
        }

        if self.wants_linux_kernel {
            linux::fetch_kernel()?;
        }
        Ok(())
    }

    fn install_packages(&self, system: &HostSystem) -> anyhow::Result<()> {
        apt_get(&["update"], system)?;
        let mut utilities = None;
        if self.may_change_qemu_utilities(system) {
            utilities = matching_utilities(&policy(QEMU)?, &policy(QEMU_UTILITIES)?);
        }
        let mut install = vec!["install", "-y", "--no-install-recommends"];
        install.extend(&self.packages);
        if let Some(package) = &utilities {
            install.extend(["--allow-downgrades", package]);
        }
        apt_get(&install, system)
    }

    fn add_packages(&mut self, names: &[&'static str]) {
        for name in names {
            if !self.packages.contains(name) {
                self.packages.push(name);
            }
        }
    }
}

/// Asks at the terminal, and fails unless the answer is yes.
fn confirm() -> anyhow::Result<()> {
    eprint!("Continue? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
        bail!(UserError("cancelled".to_string()));
    }
    Ok(())
}

fn rustup(arguments: &str) -> anyhow::Result<()> {
    let mut rustup = Command::new("rustup");
    rustup.current_dir(workspace::root());
    rustup.args(arguments.split(' '));
    let label = format!("rustup {arguments}");
    progress::run(&label, &mut rustup, Deadline::after(RUSTUP_TIMEOUT))
}

/// Returns the output of `apt-cache policy`, which lists a package's installed and available versions.
fn policy(package: &str) -> anyhow::Result<String> {
    let mut command = Command::new("apt-cache");
    command.env("LC_ALL", "C").args(["policy", package]);
    Ok(process::output(&mut command, Deadline::after(RESPONSE_TIMEOUT))?.stdout)
}

/// Returns `qemu-utils=VERSION` if the installed version differs from QEMU's. A backported `qemu-utils` conflicts with
/// the release's QEMU, so apt would remove it or fail.
fn matching_utilities(qemu_policy: &str, utilities_policy: &str) -> Option<String> {
    let version = |policy: &str, label: &str| {
        let found = policy.lines().find_map(|it| it.trim().strip_prefix(label));
        found.filter(|it| *it != "(none)").map(String::from)
    };
    let wanted = version(qemu_policy, "Candidate: ")?;
    (version(utilities_policy, "Installed: ")? != wanted)
        .then(|| format!("{QEMU_UTILITIES}={wanted}"))
}

fn apt_get(arguments: &[&str], system: &HostSystem) -> anyhow::Result<()> {
    let mut command = match system.privilege {
        Privilege::Root => Command::new("apt-get"),
        Privilege::Sudo | Privilege::SudoWithPassword => {
            if system.privilege == Privilege::SudoWithPassword {
                // The progress line would overwrite the password prompt.
                let status = Command::new("sudo").arg("--validate").status()?;
                ensure!(status.success(), "sudo did not accept the password");
            }
            let mut sudo = Command::new("sudo");
            sudo.args(["DEBIAN_FRONTEND=noninteractive", "apt-get"]);
            sudo
        }
        Privilege::None => bail!(UserError(format!(
            "as root, run: apt-get {}",
            arguments.join(" ")
        ))),
    };
    command
        .args(arguments)
        .env("DEBIAN_FRONTEND", "noninteractive");
    let label = format!("apt-get {}", arguments[0]);
    progress::run(&label, &mut command, Deadline::after(INSTALL_TIMEOUT))
}

#[cfg(test)]
mod tests {
    use super::super::needs::REQUIRED_TOOLS;
    use super::*;

    fn missing(name: &str) -> ProbeResult {
        ProbeResult {
            need: REQUIRED_TOOLS
                .iter()
                .find(|need| need.name == name)
                .unwrap(),
            version: None,
        }
    }

    #[test]
    fn all_packages_go_into_one_call_and_none_twice() {
        let findings = [missing("QEMU"), missing("UEFI firmware"), missing("QEMU")];
        let plan = InstallPlan::new(&findings.each_ref(), &HostSystem::for_tests(false)).unwrap();
        assert_eq!(plan.packages, ["qemu-system-x86", "ovmf"]);
    }

    #[test]
    fn the_question_lists_every_step_once() {
        let mut system = HostSystem::for_tests(true);
        system.has_qemu_utilities = true;
        let findings = ["Linux kernel", "QEMU", "clippy", "cargo-nextest", "curl"].map(missing);
        let plan = InstallPlan::new(&findings.each_ref(), &system).unwrap();
        let steps = plan.steps(&system);
        let starts = [
            "rustup component add clippy",
            "apt-get install -y qemu-system-x86 curl",
            "upgrade or downgrade qemu-utils",
            "cargo install --locked cargo-nextest",
            "download the distribution's Linux kernel",
        ];
        assert_eq!(steps.len(), starts.len(), "{steps:?}");
        for (step, start) in steps.iter().zip(starts) {
            assert!(step.starts_with(start), "{step}");
        }
    }

    #[test]
    fn a_user_without_sudo_gets_the_command_for_root() {
        let mut system = HostSystem::for_tests(true);
        system.privilege = Privilege::None;
        let error = InstallPlan::new(&[&missing("QEMU")], &system).unwrap_err();
        assert!(
            error
                .to_string()
                .ends_with("as root, run: apt-get install -y qemu-system-x86")
        );
    }

    #[test]
    fn utilities_of_another_version_follow_qemu() {
        let policy = |installed: &str, candidate: &str| {
            format!("name:\n  Installed: {installed}\n  Candidate: {candidate}\n")
        };
        let qemu = policy("(none)", "1:7.2-7");
        assert_eq!(
            matching_utilities(&qemu, &policy("1:10.0-2~bpo12", "1:10.0-2~bpo12")).as_deref(),
            Some("qemu-utils=1:7.2-7")
        );
        for installed in ["(none)", "1:7.2-7"] {
            assert_eq!(
                matching_utilities(&qemu, &policy(installed, "1:7.2-7")),
                None
            );
        }
    }

    #[test]
    fn manual_steps_are_reported_before_anything_is_installed() {
        let findings = [missing("QEMU"), missing("Rust for WASI")];
        let error =
            InstallPlan::new(&findings.each_ref(), &HostSystem::for_tests(false)).unwrap_err();
        assert!(error.to_string().contains("rustup.rs"), "{error}");
    }
}
