//! The hardware that QEMU emulates in place of a virtio disk or card.

use std::process::Command;
use std::time::Duration;

use super::devices::Role;
use crate::deadline::Deadline;
use crate::process;

/// These variables replace the virtio devices of every machine, also in tests and benchmarks.
const DISK_VARIABLE: &str = "RAYOS_DISK";
const CARD_VARIABLE: &str = "RAYOS_CARD";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Model {
    pub name: &'static str,
    /// QEMU's names of the device, and of the controller that it needs.
    pub device: &'static str,
    pub controller: Option<&'static str>,
}

impl Model {
    pub const NVME: Self = Self::new("nvme", "nvme", None);
    pub const SATA: Self = Self::new("sata", "ide-hd", Some("ich9-ahci"));
    pub const SCSI: Self = Self::new("scsi", "scsi-hd", Some("virtio-scsi-pci"));
    pub const USB: Self = Self::new("usb", "usb-storage", Some("qemu-xhci"));
    pub const DISKS: [Self; 4] = [Self::NVME, Self::SATA, Self::SCSI, Self::USB];

    pub const E1000E: Self = Self::new("e1000e", "e1000e", None);
    pub const CARDS: [Self; 5] = [
        Self::E1000E,
        Self::new("igb", "igb", None),
        Self::new("rtl8139", "rtl8139", None),
        Self::new("e1000", "e1000", None),
        Self::new("vmxnet3", "vmxnet3", None),
    ];

    const fn new(
        name: &'static str,
        device: &'static str,
        controller: Option<&'static str>,
    ) -> Self {
        Self {
            name,
            device,
            controller,
        }
    }

    /// Whether the installed QEMU supports this model; `igb` needs version 8.
    pub fn is_emulated(self) -> bool {
        let mut qemu = Command::new(super::PROGRAM);
        let output = process::output(
            qemu.args(["-device", "help"]),
            Deadline::after(Duration::from_secs(30)),
        );
        output.is_ok_and(|it| it.stdout.contains(&format!("name \"{}\"", self.device)))
    }

    pub fn chosen_disk() -> Option<Self> {
        Self::chosen(DISK_VARIABLE, &Self::DISKS).ok()?
    }

    pub fn chosen_card() -> Option<Self> {
        Self::chosen(CARD_VARIABLE, &Self::CARDS).ok()?
    }

    pub fn chosen_for(role: &Role) -> Option<Self> {
        match role {
            Role::Disk(_) => Self::chosen_disk(),
            Role::Network { .. } => Self::chosen_card(),
            _ => None,
        }
    }

    /// An error message if either environment variable is invalid.
    pub fn problem() -> Option<String> {
        Self::chosen(DISK_VARIABLE, &Self::DISKS)
            .and(Self::chosen(CARD_VARIABLE, &Self::CARDS))
            .err()
    }

    fn chosen(variable: &str, models: &[Self]) -> Result<Option<Self>, String> {
        let find = |name: String| {
            let names: Vec<_> = models.iter().map(|it| it.name).collect();
            let found = models.iter().copied().find(|it| it.name == name);
            found.ok_or_else(|| format!("{variable} must be one of {}", names.join(", ")))
        };
        std::env::var(variable).ok().map(find).transpose()
    }
}
