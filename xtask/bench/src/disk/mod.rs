//! `bench disk`: compares virtio disk I/O in RayOS and Linux (with fio).

pub mod image;
pub mod linux_guest;
pub mod load;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use xtask::qemu::devices::{Device, HardwareModel};
use xtask::qemu::{Boot, QemuConfig};

use super::comparison::{Bench, Comparison, Contender};
use super::guest::Guest;
use super::quantity::{RatioTarget, Unit};
use image::Image;
use load::RUN_SECONDS;

/// The guest's memory size. It allows for the 80 MB of libraries that fio needs.
const MEMORY_MIB: u32 = 512;
/// The disk size: 256 MiB for the load, plus 1 MiB at each end.
const DISK_MIB: usize = 258;
const FASTER: RatioTarget = RatioTarget::AtLeast(1.0);

/// Boots RayOS with a blank disk, and pauses it.
pub fn boot_rayos() -> anyhow::Result<DiskGuest> {
    let image = Image::create_in_cache("rayos.img", DISK_MIB)?;
    let mut guest = Guest::boot_rayos(config(image.path()))?;
    load::check_disk_is_blank(&mut guest)?;
    guest.pause()?;
    Ok(DiskGuest {
        guest,
        _image: image,
    })
}

pub fn bench() -> anyhow::Result<Bench> {
    let rayos = Rc::new(RefCell::new(boot_rayos()?));

    let guest = linux_guest::prepare()?;
    let theirs = Image::create_in_cache("linux.img", DISK_MIB)?;
    let mut linux = Guest::boot_linux(
        config(theirs.path()),
        &guest.kernel,
        &guest.initramfs,
        linux_guest::READY_MARKER,
    )?;
    linux.pause()?;
    let linux = Rc::new(RefCell::new(DiskGuest {
        guest: linux,
        _image: theirs,
    }));

    let name = format!("Linux {}, fio", guest.version);
    let comparisons = load::loads().map(|load| Comparison {
        conditions: load.describe(),
        ours: Contender::from_guest("RayOS", &rayos, move |it| {
            load.measure_request_rate(&mut it.guest)
        }),
        peer: Contender::from_guest(&name, &linux, move |it| {
            load.measure_request_rate(&mut it.guest)
        }),
        unit: Unit::PerSecond("requests"),
        promise: FASTER,
    });

    let device = HardwareModel::disk_from_env().map_or("virtio-blk-pci", |it| it.device);
    Ok(Bench {
        name: "disk",
        notes: vec![
            format!("Each guest has a raw image of its own on this host, written once before, on QEMU's {device} with the same drive; 256 MiB of it from the first mebibyte on are used, for {RUN_SECONDS} s a load. The guest that is not measured stands still."),
            "RayOS measures itself (`disk bench write`), through the queue that every request to a disk takes; Linux runs fio with direct I/O and libaio on the raw disk, and with fdatasync after each write where they are synced.".to_string(),
        ],
        comparisons: comparisons.collect(),
    })
}

/// A guest and its disk. The disk outlives the guest.
pub struct DiskGuest {
    guest: Guest,
    _image: Image,
}

impl AsMut<Guest> for DiskGuest {
    fn as_mut(&mut self) -> &mut Guest {
        &mut self.guest
    }
}

fn config(image: &Path) -> QemuConfig {
    QemuConfig::new(Boot::Pvh)
        .cores(1)
        .memory_mib(MEMORY_MIB)
        .with_device(Device::disk(image))
}
