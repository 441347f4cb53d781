//! Decides whether a device may be overwritten.

use std::fmt;
use std::path::PathBuf;

use crate::outcome::Unusable;

/// A device as the system describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// The device node, with symbolic links resolved.
    pub path: PathBuf,
    pub kind: Kind,
    /// Reported vendor and model, or the backing file of a loop device.
    pub model: Option<String>,
    pub size_bytes: u64,
    pub sector_bytes: u64,
    pub is_removable: bool,
    pub is_read_only: bool,
    /// Current uses of the device and its partitions.
    pub uses: Vec<Use>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    Disk,
    Loop,
    /// A part of another disk.
    Partition {
        disk: String,
    },
}

/// One reason why a device is not free. `part` is the name of the device or of the partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Use {
    Mounted { part: String, on: String },
    Swap { part: String },
    Held { part: String, by: String },
}

/// Why a device is not written to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    NotFound {
        path: PathBuf,
    },
    NotABlockDevice {
        path: PathBuf,
    },
    Partition {
        name: String,
        disk: String,
    },
    Loop {
        name: String,
    },
    NotRemovable {
        name: String,
    },
    ReadOnly {
        name: String,
    },
    InUse {
        name: String,
        by: Use,
    },
    Sectors {
        name: String,
        bytes: u64,
    },
    TooSmall {
        name: String,
        size_bytes: u64,
        needed_bytes: u64,
    },
}

impl Device {
    /// The name that is shown and must be typed: `sdb`.
    pub fn name(&self) -> String {
        self.path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default()
    }

    /// Why this device must not be overwritten with an image of this size, or `None` when it may be.
    pub fn rejection(&self, needed_bytes: u64, loop_is_allowed: bool) -> Option<Rejection> {
        let name = self.name();
        match &self.kind {
            Kind::Partition { disk } => {
                return Some(Rejection::Partition {
                    name,
                    disk: disk.clone(),
                });
            }
            Kind::Loop if !loop_is_allowed => return Some(Rejection::Loop { name }),
            Kind::Disk if !self.is_removable => return Some(Rejection::NotRemovable { name }),
            Kind::Disk | Kind::Loop => {}
        }
        if let Some(by) = self.uses.first() {
            return Some(Rejection::InUse {
                name,
                by: by.clone(),
            });
        }
        if self.is_read_only {
            return Some(Rejection::ReadOnly { name });
        }
        if self.sector_bytes != 512 {
            return Some(Rejection::Sectors {
                name,
                bytes: self.sector_bytes,
            });
        }
        if self.size_bytes < needed_bytes {
            return Some(Rejection::TooSmall {
                name,
                size_bytes: self.size_bytes,
                needed_bytes,
            });
        }
        None
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejection::NotFound { path } => {
                write!(
                    formatter,
                    "{} does not exist; `lsblk` lists the devices",
                    path.display()
                )
            }
            Rejection::NotABlockDevice { path } => {
                write!(
                    formatter,
                    "{} is not a block device; `lsblk` lists them",
                    path.display()
                )
            }
            Rejection::Partition { name, disk } => write!(
                formatter,
                "{name} is a partition; the image needs the whole device, {disk}"
            ),
            Rejection::Loop { name } => {
                write!(
                    formatter,
                    "{name} is a loop device; use --allow-loop to allow that"
                )
            }
            Rejection::NotRemovable { name } => {
                write!(
                    formatter,
                    "{name} is not removable; choose a USB stick, `lsblk -o NAME,RM,SIZE,MODEL` lists them"
                )
            }
            Rejection::ReadOnly { name } => {
                write!(
                    formatter,
                    "{name} is write-protected; check for a switch on the stick or its adapter"
                )
            }
            Rejection::InUse {
                by: Use::Mounted { part, on },
                ..
            } => {
                write!(
                    formatter,
                    "{part} is mounted on {on}; unmount it with `umount /dev/{part}`"
                )
            }
            Rejection::InUse {
                by: Use::Swap { part },
                ..
            } => {
                write!(
                    formatter,
                    "{part} is in use as swap; run `swapoff /dev/{part}`"
                )
            }
            Rejection::InUse {
                by: Use::Held { part, by },
                ..
            } => {
                write!(
                    formatter,
                    "{part} is part of {by}; remove that first (dmsetup, mdadm)"
                )
            }
            Rejection::Sectors { name, bytes } => write!(
                formatter,
                "{name} has sectors of {bytes} bytes; the images need 512"
            ),
            Rejection::TooSmall {
                name,
                size_bytes,
                needed_bytes,
            } => write!(
                formatter,
                "{name} is too small: {size_bytes} bytes, and the image has {needed_bytes}"
            ),
        }
    }
}

impl From<Rejection> for Unusable {
    fn from(rejection: Rejection) -> Self {
        Unusable(rejection.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stick() -> Device {
        Device {
            path: PathBuf::from("/dev/sdb"),
            kind: Kind::Disk,
            model: Some("Kingston DataTraveler".to_string()),
            size_bytes: 1 << 30,
            sector_bytes: 512,
            is_removable: true,
            is_read_only: false,
            uses: Vec::new(),
        }
    }

    fn refused(device: Device) -> String {
        device
            .rejection(1 << 20, false)
            .map(|rejection| rejection.to_string())
            .unwrap()
    }

    #[test]
    fn a_free_stick_may_be_overwritten() {
        assert_eq!(stick().rejection(1 << 30, false), None);
    }

    #[test]
    fn a_fixed_disk_is_refused() {
        let disk = Device {
            is_removable: false,
            ..stick()
        };
        assert!(refused(disk.clone()).starts_with("sdb is not removable"));
        assert!(
            disk.rejection(0, true).is_some(),
            "the permission for loop devices is none for disks"
        );
    }

    #[test]
    fn a_partition_is_refused_and_its_disk_named() {
        let kind = Kind::Partition {
            disk: "sdb".to_string(),
        };
        let partition = Device {
            path: PathBuf::from("/dev/sdb1"),
            kind,
            ..stick()
        };
        assert!(refused(partition).ends_with("the image needs the whole device, sdb"));
    }

    #[test]
    fn every_use_of_a_device_or_of_its_partitions_is_refused() {
        let part = || "sdb1".to_string();
        for (used, sentence) in [
            (
                Use::Mounted {
                    part: part(),
                    on: "/media/stick".to_string(),
                },
                "sdb1 is mounted on /media/stick",
            ),
            (Use::Swap { part: part() }, "sdb1 is in use as swap"),
            (
                Use::Held {
                    part: part(),
                    by: "dm-0".to_string(),
                },
                "sdb1 is part of dm-0",
            ),
        ] {
            let message = refused(Device {
                uses: vec![used],
                ..stick()
            });
            assert!(message.starts_with(sentence), "{message}");
        }
    }

    #[test]
    fn a_write_protected_stick_is_refused() {
        assert!(
            refused(Device {
                is_read_only: true,
                ..stick()
            })
            .starts_with("sdb is write-protected")
        );
    }

    #[test]
    fn a_device_with_large_sectors_is_refused() {
        assert!(
            refused(Device {
                sector_bytes: 4096,
                ..stick()
            })
            .contains("sectors of 4096 bytes")
        );
    }

    #[test]
    fn a_device_that_is_one_byte_too_small_is_refused() {
        let device = Device {
            size_bytes: (1 << 20) - 1,
            ..stick()
        };
        assert!(refused(device.clone()).contains("is too small"));
        assert_eq!(device.rejection((1 << 20) - 1, false), None);
    }

    #[test]
    fn a_loop_device_wants_to_be_allowed_and_is_then_checked_like_a_stick() {
        let device = Device {
            kind: Kind::Loop,
            is_removable: false,
            ..stick()
        };
        assert_eq!(
            device.rejection(0, false),
            Some(Rejection::Loop {
                name: "sdb".to_string()
            })
        );
        assert_eq!(device.rejection(0, true), None);
        let used = Device {
            uses: vec![Use::Swap {
                part: "loop0".to_string(),
            }],
            ..device
        };
        assert!(matches!(
            used.rejection(0, true),
            Some(Rejection::InUse { .. })
        ));
    }
}
