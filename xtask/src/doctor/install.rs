//! Installs missing tools with rustup, apt-get, cargo and micromamba.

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

/// Asks the user a question. An error means that the answer was no.
pub type ConfirmFn = dyn Fn(&str) -> anyhow::Result<()>;

/// Installation steps, in order.
#[derive(Debug, Default)]
pub struct InstallPlan {
    rustup: Vec<(String, Vec<&'static str>)>,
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
                InstallMethod::Rustup(arguments, or_packages) => {
                    plan.rustup.push((arguments, or_packages))
                }
                InstallMethod::Crate(name) => plan.crates.push(name),
                InstallMethod::Conda(name) => plan.conda.push(name),
                InstallMethod::LinuxKernel => plan.wants_linux_kernel = true,
                InstallMethod::Advice(text) => {
                    bail!(UserError(format!("missing: {}; {text}", finding.need.name)))
                }
            }
        }
        Ok(plan)
    }

    /// Runs the installation. Calls `confirm` before each step, and stops if it returns an error.
    pub fn execute(mut self, system: &HostSystem, confirm: &ConfirmFn) -> anyhow::Result<()> {
        for (arguments, or_packages) in std::mem::take(&mut self.rustup) {
            let line = format!("rustup {arguments}");
            confirm(&format!("Run `{line}`?"))?;
            let mut rustup = Command::new("rustup");
            rustup
                .current_dir(workspace::root())
                .args(arguments.split(' '));
            match progress::run(&line, &mut rustup, Deadline::after(RUSTUP_TIMEOUT)) {
                Ok(()) => {}
                Err(error) if or_packages.is_empty() => return Err(error),
                Err(_) => {
                    eprintln!("rustup failed; using the distribution's packages instead");
                    self.add_packages(&or_packages);
                }
            }
        }
        if !self.packages.is_empty() {
            confirm(&format!(
                "Install {} with apt-get?",
                self.packages.join(" ")
            ))?;
            apt_get(&["update"], system)?;
            let mut install = vec!["install", "-y", "--no-install-recommends"];
            install.extend(&self.packages);
            let utilities = match self.packages.contains(&QEMU) {
                true => matching_utilities(&policy(QEMU)?, &policy(QEMU_UTILITIES)?),
                false => None,
            };
            if let Some(package) = &utilities {
                eprintln!("{QEMU_UTILITIES} must have the same version as QEMU: {package}");
                confirm(&format!("Upgrade or downgrade {QEMU_UTILITIES}?"))?;
                install.extend(["--allow-downgrades", package]);
            }
            apt_get(&install, system)?;
        }
        for name in &self.crates {
            confirm(&format!(
                "Build and install {name} with cargo? It takes some minutes."
            ))?;
            let mut cargo = workspace::cargo();
            cargo.args(["install", "--locked", name]);
            let label = format!("installing {name}");
            progress::run(&label, &mut cargo, Deadline::after(INSTALL_TIMEOUT))?;
        }
        for name in &self.conda {
            confirm(&format!("Fetch {name} from conda-forge?"))?;
            let mut create = Command::new("micromamba");
            create.args(["create", name, "-y", "-c", "conda-forge", "-p"]);
            create.arg(workspace::cache_root().join(name));
            process::checked_output(&mut create, INSTALL_TIMEOUT)?;
        }
        if self.wants_linux_kernel {
            linux::fetch_kernel()?;
        }
        Ok(())
    }

    fn add_packages(&mut self, names: &[&'static str]) {
        for name in names {
            if !self.packages.contains(name) {
                self.packages.push(name);
            }
        }
    }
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
        let findings = [
            missing("QEMU"),
            missing("UEFI firmware"),
            missing("Rust for WASI"),
            missing("QEMU"),
        ];
        let plan = InstallPlan::new(
            &findings.each_ref(),
            &HostSystem::for_tests("debian", "12", false),
        )
        .unwrap();
        assert_eq!(plan.packages[..2], ["qemu-system-x86", "ovmf"]);
        assert!(!plan.packages[1..].contains(&QEMU));
        assert!(plan.packages.contains(&"wasi-libc"));
    }

    #[test]
    fn nothing_is_installed_if_the_user_declines() {
        let system = HostSystem::for_tests("debian", "12", true);
        for (need, word) in [
            ("QEMU", QEMU),
            ("clippy", "rustup"),
            ("cargo-nextest", "cargo"),
        ] {
            let plan = InstallPlan::new(&[&missing(need)], &system).unwrap();
            let error = plan.execute(&system, &|question| bail!("no: {question}"));
            let error = error.unwrap_err().to_string();
            assert!(error.starts_with("no: ") && error.contains(word), "{error}");
        }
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
        let error = InstallPlan::new(
            &findings.each_ref(),
            &HostSystem::for_tests("ubuntu", "24.04", false),
        )
        .unwrap_err();
        assert!(error.to_string().contains("rustup.rs"), "{error}");
    }
}
