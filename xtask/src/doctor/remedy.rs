//! How to install a missing tool on this system.

use std::process::Command;
use std::time::Duration;

use crate::process;
use crate::toolchain;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const INSTALL_RUSTUP: &str =
    "install rustup (https://rustup.rs), then run `cargo xtask doctor --install`";

/// A way to install a tool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InstallMethod {
    /// Packages of the distribution.
    Packages(Vec<&'static str>),
    /// Arguments for rustup.
    Rustup(String),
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
        HostSystem {
            has_apt: process::find_program("apt-get").is_some(),
            is_active_rustups: toolchain::is_managed_by_rustup(),
            has_qemu_utilities: process::find_program("qemu-img").is_some(),
            privilege: privilege(),
        }
    }

    #[cfg(test)]
    pub fn for_tests(is_active_rustups: bool) -> HostSystem {
        HostSystem {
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

    /// How to add compilation targets to the active toolchain.
    pub fn targets(&self, names: &[&str]) -> InstallMethod {
        self.rustup(format!("target add {}", names.join(" ")))
    }

    /// How to add a component to the active toolchain.
    pub fn component(&self, name: &str) -> InstallMethod {
        self.rustup(format!("component add {name}"))
    }

    fn rustup(&self, arguments: String) -> InstallMethod {
        if self.is_active_rustups {
            InstallMethod::Rustup(arguments)
        } else {
            InstallMethod::Advice(INSTALL_RUSTUP)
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
            InstallMethod::Rustup(arguments) => format!("rustup {arguments}"),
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
