//! QEMU: machine descriptions, processes, and the control protocol.

mod config;
pub mod devices;
pub mod forward;
mod machine;
mod media;
pub mod persistent_disk;
mod qmp;
pub mod tpm;

pub use config::{Boot, BootMedium, Display, Platform, QemuConfig, UEFI_MIN_MIB, can_use_kvm};
pub use machine::{ExitKind, Machine, MachineExit};
pub use media::{BootSource, ovmf_paths};
pub use qmp::Qmp;
pub(crate) use qmp::is_retryable;
pub use tpm::{Swtpm, TpmInterface};

/// The name of the QEMU executable.
pub const PROGRAM: &str = "qemu-system-x86_64";
