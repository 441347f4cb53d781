//! Tells a damaged file system from a disk that fails, and remembers which.
//!
//! A sandbox's Linux refuses to mount a damaged ext4, and panics when it meets damage later. It does the same after I/O
//! errors, as from a full pool. Only the node knows for certain whether it has failed a request, so it believes a
//! report of damage only for a disk whose requests have all succeeded.
//!
//! A guest can thus blame only the volumes that it has attached, which it could damage anyway.

use super::Sandbox;
use crate::storage::volume_client;
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::stdout::StdoutBuffer;
use crate::workloads::vm::devices::disk::GuestDisk;
use crate::workloads::vm::{Guests, Lookup};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_volumes::{VolumeId, VolumeName, VolumeOwner};

pub(super) const DISK_FAILED: &str = "a disk has failed, or the pool is full; see storage status";
const DAMAGE_PREFIX: &str = "the file system of ";

/// A volume whose file system is damaged.
#[derive(Clone)]
pub(crate) struct DamagedVolume {
    name: VolumeName,
    id: VolumeId,
}

/// The error for a volume whose file system is damaged. `volume` is its name in the storage subsystem.
pub(crate) fn damage_message(volume: &str) -> String {
    format!("{DAMAGE_PREFIX}{volume} is damaged; run storage repair {volume}")
}

pub(crate) fn is_damage_message(text: &str) -> bool {
    text.starts_with(DAMAGE_PREFIX)
}

impl DamagedVolume {
    /// Returns `None` if the node has failed a request of the disk.
    fn of(disk: &GuestDisk) -> Option<Self> {
        (!disk.has_failed).then(|| Self {
            name: VolumeName::clone(&disk.name),
            id: disk.volume.id,
        })
    }

    /// Returns the volume whose damage has made Linux panic, if the console shows such a panic.
    pub(in crate::workloads::vm) fn from_panic(
        console: &StdoutBuffer,
        disks: &[GuestDisk],
    ) -> Option<Self> {
        let mut found = None;
        console.visit_lines(usize::MAX, |line| {
            if let Some(device) = panicked_device(line) {
                let mut attached = disks.iter().filter(|it| !it.is_detached);
                found = attached.find(|it| it.device.as_deref() == Some(device));
            }
        });
        Self::of(found?)
    }

    pub(super) fn message(&self) -> String {
        damage_message(&self.name)
    }

    /// Whether the volume still exists, and has not moved to another node. That node finds the damage by itself.
    fn is_here(&self, cx: &KernelContext) -> bool {
        let found = volume_client::find(cx, VolumeOwner::Users, &self.name);
        found.is_ok_and(|it| it.id == self.id)
    }
}

/// Returns `vda` for the line `Kernel panic - not syncing: EXT4-fs (device vda): panic forced after error`.
fn panicked_device(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once("Kernel panic - not syncing: EXT4-fs (device ")?;
    let (device, _) = rest.split_once(')')?;
    Some(device)
}

impl Guests {
    /// The volumes of this node that Linux has found damaged. A reboot forgets them, until they are next mounted.
    pub(crate) fn damaged_volumes(cx: &KernelContext) -> Vec<VolumeName> {
        let all = cx.get::<Self>().damaged_volumes.iter();
        let current = all.filter(|it| it.is_here(cx));
        current.map(|it| it.name.clone()).collect()
    }

    pub(super) fn add_damaged(&mut self, cx: &KernelContext, volume: DamagedVolume) {
        self.damaged_volumes
            .retain(|it| it.name != volume.name && it.is_here(cx));
        self.damaged_volumes.push(volume);
    }
}

impl Sandbox {
    /// Records what Linux calls the volume in `slot`, because a panic gives only that name.
    pub(crate) fn set_device_name(&self, cx: &mut KernelContext, slot: usize, device: &str) {
        if let Ok(disk) = self.disk(cx, slot) {
            disk.device = Some(Text::truncated(device));
        }
    }

    /// Whether the node has failed a request of the disk in `slot`, or the disk is gone.
    pub(crate) fn has_disk_failed(&self, cx: &mut KernelContext, slot: usize) -> bool {
        self.disk(cx, slot).ok().is_none_or(|it| it.has_failed)
    }

    /// Handles the guest's report that the volume in `slot` is damaged. Returns the error for the volume's users.
    pub(crate) fn on_damage_reported(&self, cx: &mut KernelContext, slot: usize) -> Failure {
        let disk = self.disk(cx, slot).ok();
        let Some(volume) = disk.and_then(|it| DamagedVolume::of(it)) else {
            return DISK_FAILED.into();
        };
        let message = volume.message();
        cx.with(|guests: &mut Guests, cx| guests.add_damaged(cx, volume));
        message.into()
    }

    /// Forgets any damage of the volume in `slot`.
    pub(crate) fn clear_damage(&self, cx: &mut KernelContext, slot: usize) {
        if let Ok(id) = self.disk(cx, slot).map(|it| it.volume.id) {
            let damaged = &mut cx.get_mut::<Guests>().damaged_volumes;
            damaged.retain(|it| it.id != id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::volume_client::SizedVolume;
    use alloc::rc::Rc;
    use rayos_vmm::devices::DiskAddress;

    fn disk(name: &str, device: &str) -> GuestDisk {
        let volume = SizedVolume {
            id: VolumeId::default(),
            blocks: 1,
        };
        let name = Rc::new(VolumeName::truncated(name));
        let mut disk = GuestDisk::new(name, volume, DiskAddress::Slot(0));
        disk.device = Some(Text::truncated(device));
        disk
    }

    fn blamed(device: &str, disks: &[GuestDisk]) -> Option<String> {
        let line = format!(
            "[ 9.1] Kernel panic - not syncing: EXT4-fs (device {device}): panic forced after error\r\n"
        );
        let mut console = StdoutBuffer::default();
        console.append(line.as_bytes());
        DamagedVolume::from_panic(&console, disks).map(|it| it.message())
    }

    #[test]
    fn a_panic_blames_the_volume_that_it_names_unless_that_had_io_errors() {
        let mut disks = [disk("ext4.a", "vda"), disk("ext4.b", "vdb")];
        assert_eq!(blamed("vdb", &disks), Some(damage_message("ext4.b")));
        assert_eq!(blamed("vdc", &disks), None);

        disks[1].has_failed = true;
        assert_eq!(blamed("vdb", &disks), None);
        assert_eq!(blamed("vda", &disks), Some(damage_message("ext4.a")));
    }
}
