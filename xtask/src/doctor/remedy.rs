//! How to install a missing tool on this system.

use std::fs;
use std::process::Command;
use std::time::Duration;

use crate::process;
use crate::toolchain;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The Debian packages needed to build Rust's core library, including the compiler.
const DEBIAN_TOOLCHAIN: &[&str] = &[
    "rustc-web",
    "cargo-web",
    "rust-web-src",
    "rust-web-llvm",
    "lld-22",
];

const INSTALL_RUSTUP: &str =
    "install rustup (https://rustup.rs), then run `cargo xtask doctor --install`";

/// A way to install a tool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InstallMethod {
    /// Packages of the distribution.
    Packages(Vec<&'static str>),
    /// Arguments for rustup, with packages as a fallback (e.g. without a network).
    Rustup(String, Vec<&'static str>),
    /// A program that `cargo install` builds: its name, and any options.
    Crate(&'static str),
    /// `NAME[=VERSION]` of conda-forge, which micromamba unpacks into the cache directory of that name.
    Conda(&'static str),
    /// Downloaded by xtask itself into the target directory.
    LinuxKernel,
    /// Manual instructions.
    Advice(&'static str),
}

/// Host properties that determine how tools are installed.
#[derive(Clone, Debug)]
pub struct HostSystem {
    /// Whether this is Debian 12, whose versioned package names are known.
    is_debian_12: bool,
    has_apt: bool,
    is_active_rustups: bool,
    pub has_qemu_utilities: bool,
    pub privilege: Privilege,
}

/// How commands obtain root privileges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Privilege {
    Root,
    /// `sudo` works without asking.
    Sudo,
    /// `sudo` is available, but asks for a password.
    SudoWithPassword,
    None,
}

impl HostSystem {
    pub fn inspect() -> HostSystem {
        let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
        HostSystem {
            is_debian_12: is_debian_12(&release),
            has_apt: process::find_program("apt-get").is_some(),
            is_active_rustups: toolchain::is_managed_by_rustup(),
            has_qemu_utilities: process::find_program("qemu-img").is_some(),
            privilege: privilege(),
        }
    }

    #[cfg(test)]
    pub fn for_tests(id: &str, version: &str, is_active_rustups: bool) -> HostSystem {
        HostSystem {
            is_debian_12: is_debian_12(&format!("ID={id}\nVERSION_ID=\"{version}\"\n")),
            has_apt: true,
            is_active_rustups,
            has_qemu_utilities: false,
            privilege: Privilege::Root,
        }
    }

    /// Whether installing needs nothing from the user.
    pub fn can_install_unattended(&self) -> bool {
        matches!(self.privilege, Privilege::Root | Privilege::Sudo)
    }

    pub fn packages(&self, names: &[&'static str]) -> InstallMethod {
        if self.has_apt {
            InstallMethod::Packages(names.to_vec())
        } else {
            InstallMethod::Advice("install it with this system's package manager")
        }
    }

    pub fn lld_package(&self) -> &'static str {
        if self.is_debian_12 { "lld-22" } else { "lld" }
    }

    pub fn bare_metal_toolchain(&self) -> InstallMethod {
        self.target(toolchain::TARGET, DEBIAN_TOOLCHAIN)
    }

    pub fn wasi_toolchain(&self) -> InstallMethod {
        let packages = [DEBIAN_TOOLCHAIN, &["wasi-libc"]].concat();
        let targets = [toolchain::wasi::TARGET, toolchain::wasi::COMPONENT_TARGET];
        self.target(&targets.join(" "), &packages)
    }

    /// How to add a compilation target: with rustup, or with `packages` if Debian's compiler is used.
    fn target(&self, name: &str, packages: &[&'static str]) -> InstallMethod {
        let packages = if self.is_debian_12 { packages } else { &[] };
        if self.is_active_rustups {
            InstallMethod::Rustup(format!("target add {name}"), packages.to_vec())
        } else if self.is_debian_12 {
            self.packages(packages)
        } else {
            InstallMethod::Advice(INSTALL_RUSTUP)
        }
    }

    /// How to add a component to the active toolchain.
    pub fn component(&self, name: &'static str) -> InstallMethod {
        if self.is_active_rustups {
            return InstallMethod::Rustup(format!("component add {name}"), Vec::new());
        }
        match (name, self.is_debian_12) {
            ("rustfmt", true) => self.packages(&["rustfmt-web"]),
            ("clippy", true) => self.packages(&["rust-web-clippy"]),
            ("clippy", false) => self.packages(&["rust-clippy"]),
            _ => self.packages(&["rustfmt"]),
        }
    }
}

impl InstallMethod {
    /// Returns the shell command that installs the tool, or else says how it is installed.
    pub fn command_line(&self, system: &HostSystem) -> String {
        match self {
            InstallMethod::Packages(names) => {
                let is_root = system.privilege == Privilege::Root;
                let sudo = if is_root { "" } else { "sudo " };
                format!("{sudo}apt-get install -y {}", names.join(" "))
            }
            InstallMethod::Rustup(arguments, _) => format!("rustup {arguments}"),
            InstallMethod::Crate(name) => format!("cargo install --locked {name}"),
            InstallMethod::Conda(name) => {
                format!("fetch {name} from conda-forge into the target directory")
            }
            InstallMethod::LinuxKernel => {
                "download the distribution's Linux kernel into the target directory".to_string()
            }
            InstallMethod::Advice(text) => text.to_string(),
        }
    }
}

fn is_debian_12(release: &str) -> bool {
    let value = |key: &str| {
        let line = release.lines().find_map(|line| line.strip_prefix(key));
        line.map(|value| value.trim_matches('"').to_string())
    };
    value("ID=").as_deref() == Some("debian") && value("VERSION_ID=").as_deref() == Some("12")
}

fn privilege() -> Privilege {
    if rustix::process::geteuid().is_root() {
        return Privilege::Root;
    }
    let Some(sudo) = process::find_program("sudo") else {
        return Privilege::None;
    };
    match process::checked_output(Command::new(sudo).args(["-n", "true"]), RESPONSE_TIMEOUT) {
        Ok(_) => Privilege::Sudo,
        Err(_) => Privilege::SudoWithPassword,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rustup_is_tried_first_and_debian_serves_where_it_cannot() {
        let remedy = HostSystem::for_tests("debian", "12", true).bare_metal_toolchain();
        let arguments = "target add x86_64-unknown-none".into();
        assert_eq!(
            remedy,
            InstallMethod::Rustup(arguments, DEBIAN_TOOLCHAIN.into())
        );
    }

    #[test]
    fn debian_without_rustup_uses_its_own_packages() {
        let system = HostSystem::for_tests("debian", "12", false);
        let shown = system.bare_metal_toolchain().command_line(&system);
        assert_eq!(
            shown,
            "apt-get install -y rustc-web cargo-web rust-web-src rust-web-llvm lld-22"
        );
    }

    #[test]
    fn ubuntu_is_never_told_to_install_packages_that_only_debian_12_has() {
        for is_active_rustups in [true, false] {
            let system = HostSystem::for_tests("ubuntu", "24.04", is_active_rustups);
            for remedy in [
                system.bare_metal_toolchain(),
                system.packages(&[system.lld_package()]),
            ] {
                let text = format!("{remedy:?}");
                assert!(!text.contains("-web") && !text.contains("-22"), "{text}");
            }
        }
    }
}
