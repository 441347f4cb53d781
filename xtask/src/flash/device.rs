//! Decides whether a device may be overwritten.

use std::path::PathBuf;

/// A device as the system describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// The device node, with symbolic links resolved.
    pub path: PathBuf,
    pub kind: BlockDeviceKind,
    /// Reported vendor and model, or the backing file of a loop device.
    pub model: Option<String>,
    pub size_bytes: u64,
    pub sector_bytes: u64,
    pub is_removable: bool,
    pub is_read_only: bool,
    /// Current uses of the device and its partitions.
    pub uses: Vec<DeviceUse>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlockDeviceKind {
    Disk,
    Loop,
    /// The device is a partition of a disk.
    Partition {
        disk: String,
    },
}

/// A current use of a device, which forbids overwriting it. `part` names the affected device or partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeviceUse {
    Mounted { part: String, on: String },
    Swap { part: String },
    Held { part: String, by: String },
}

impl Device {
    /// Returns the device's short name, such as `sdb`, which the user must type to confirm.
    pub fn name(&self) -> String {
        self.path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default()
    }

    /// The reason why this device must not be overwritten with an image of `needed_bytes`, or `None` if it may be.
    pub fn rejection_reason(&self, needed_bytes: u64, loop_is_allowed: bool) -> Option<String> {
        let name = self.name();
        let size_bytes = self.size_bytes;
        let sector_bytes = self.sector_bytes;
        Some(match (&self.kind, self.uses.first()) {
            (BlockDeviceKind::Partition { disk }, _) => {
                format!("{name} is a partition; the image needs the whole device, {disk}")
            }
            (BlockDeviceKind::Loop, _) if !loop_is_allowed => {
                format!("{name} is a loop device; use --allow-loop to allow that")
            }
            (BlockDeviceKind::Disk, _) if !self.is_removable => format!(
                "{name} is not removable; choose a USB stick, `lsblk -o NAME,RM,SIZE,MODEL` lists them"
            ),
            (_, Some(DeviceUse::Mounted { part, on })) => {
                format!("{part} is mounted on {on}; unmount it with `umount /dev/{part}`")
            }
            (_, Some(DeviceUse::Swap { part })) => {
                format!("{part} is in use as swap; run `swapoff /dev/{part}`")
            }
            (_, Some(DeviceUse::Held { part, by })) => {
                format!("{part} is part of {by}; remove that first (dmsetup, mdadm)")
            }
            _ if self.is_read_only => {
                format!("{name} is write-protected; check for a switch on the stick or its adapter")
            }
            _ if sector_bytes != 512 => {
                format!("{name} has sectors of {sector_bytes} bytes; the images need 512")
            }
            _ if size_bytes < needed_bytes => {
                format!("{name} is too small: {size_bytes} bytes, and the image has {needed_bytes}")
            }
            (BlockDeviceKind::Disk | BlockDeviceKind::Loop, None) => return None,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn fake_usb_stick() -> Device {
        Device {
            path: PathBuf::from("/dev/sdb"),
            kind: BlockDeviceKind::Disk,
            model: Some("Kingston DataTraveler".to_string()),
            size_bytes: 1 << 30,
            sector_bytes: 512,
            is_removable: true,
            is_read_only: false,
            uses: Vec::new(),
        }
    }

    #[track_caller]
    fn assert_refused(reason: &str, change: impl FnOnce(&mut Device)) {
        let mut device = fake_usb_stick();
        change(&mut device);
        let message = device.rejection_reason(1 << 30, true).unwrap();
        assert!(message.contains(reason), "{message}");
    }

    #[test]
    fn only_a_whole_writable_stick_that_is_large_enough_may_be_overwritten() {
        assert_eq!(fake_usb_stick().rejection_reason(1 << 30, false), None);
        assert_refused("sdb is not removable", |it| it.is_removable = false);
        assert_refused("sdb is write-protected", |it| it.is_read_only = true);
        assert_refused("sectors of 4096 bytes", |it| it.sector_bytes = 4096);
        assert_refused("is too small", |it| it.size_bytes -= 1);
        let partition = BlockDeviceKind::Partition { disk: "sda".into() };
        assert_refused("needs the whole device, sda", |it| it.kind = partition);
    }

    #[test]
    fn every_use_of_a_device_or_of_its_partitions_is_refused() {
        let part = || "sdb1".into();
        let on = "/media".into();
        let by = "dm-0".into();
        for (used, reason) in [
            (DeviceUse::Mounted { part: part(), on }, "mounted on /media"),
            (DeviceUse::Swap { part: part() }, "in use as swap"),
            (DeviceUse::Held { part: part(), by }, "part of dm-0"),
        ] {
            assert_refused(&format!("sdb1 is {reason}"), |it| it.uses.push(used));
        }
    }

    #[test]
    fn a_loop_device_wants_to_be_allowed_and_is_then_checked_like_a_stick() {
        let mut device = fake_usb_stick();
        device.kind = BlockDeviceKind::Loop;
        device.is_removable = false;
        assert!(
            device
                .rejection_reason(0, false)
                .unwrap()
                .contains("loop device")
        );
        assert_eq!(device.rejection_reason(0, true), None);
        device.uses.push(DeviceUse::Swap { part: "sdb".into() });
        assert!(
            device
                .rejection_reason(0, true)
                .unwrap()
                .contains("in use as swap")
        );
    }
}
