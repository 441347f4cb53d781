//! `bench disk`: reads and writes of a virtio disk, RayOS beside Linux with fio.

pub mod image;
mod linux_guest;
pub mod load;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use xtask::qemu::devices::Device;
use xtask::qemu::model::Model;
use xtask::qemu::{Boot, Shape};
use xtask::workspace;

use super::comparison::{Bench, Comparison, Contender, Sample};
use super::guest::Guest;
use super::quantity::{RatioTarget, Unit};
use image::Image;
use load::{LOADS, Load, SECONDS};

/// fio needs 80 MB of libraries.
const MEMORY_MIB: u32 = 512;
/// 256 MiB for the load, plus 1 MiB at each end.
const DISK_MIB: usize = 258;
const FASTER: RatioTarget = RatioTarget::AtLeast(1.0);

pub fn bench() -> anyhow::Result<Bench> {
    let scratch = workspace::cache().join("bench-disks");
    let ours = Image::make(&scratch, "rayos.img", DISK_MIB)?;
    let mut rayos = Guest::boot_rayos(shape(ours.path()))?;
    load::check_rayos(&mut rayos)?;
    rayos.pause()?;
    let guest = linux_guest::prepare()?;
    let theirs = Image::make(&scratch, "linux.img", DISK_MIB)?;
    let mut linux = Guest::boot_linux(
        shape(theirs.path()),
        &guest.kernel,
        &guest.initramfs,
        linux_guest::MARKER,
    )?;
    linux.pause()?;
    let rayos = DiskGuest::new("RayOS".to_string(), rayos, ours);
    let linux = DiskGuest::new(format!("Linux {}, fio", guest.version), linux, theirs);
    let comparisons = LOADS.iter().map(|load| Comparison {
        conditions: load.conditions(),
        ours: rayos.contender(load),
        peer: linux.contender(load),
        unit: Unit::PerSecond("requests"),
        promise: FASTER,
    });
    let device = Model::chosen_disk().map_or("virtio-blk-pci", |it| it.device);
    Ok(Bench {
        name: "disk",
        notes: vec![
            format!("Each guest has a raw image of its own on this host, written once before, on QEMU's {device} with the same drive; 256 MiB of it from the first mebibyte on are used, for {SECONDS} s a load. The guest that is not measured stands still."),
            "RayOS measures itself (`disk bench write`), through the queue that every request to a disk takes; Linux runs fio with direct I/O and libaio on the raw disk, and with fdatasync after each write where they are synced.".to_string(),
        ],
        comparisons: comparisons.collect(),
    })
}

/// A guest with its disk.
#[derive(Clone)]
struct DiskGuest {
    name: String,
    guest: Rc<RefCell<Guest>>,
    /// Removed when the last contender is gone.
    image: Rc<Image>,
}

impl DiskGuest {
    fn new(name: String, guest: Guest, image: Image) -> Self {
        DiskGuest {
            name,
            guest: Rc::new(RefCell::new(guest)),
            image: Rc::new(image),
        }
    }

    fn contender(&self, load: &'static Load) -> Contender {
        let party = self.clone();
        Contender {
            name: self.name.clone(),
            measure: Box::new(move || party.measure(load)),
        }
    }

    fn measure(&self, load: &Load) -> anyhow::Result<Sample> {
        let mut guest = self.guest.borrow_mut();
        guest.resume()?;
        let value = load.requests_per_s(&mut guest);
        guest.pause()?;
        let command_line = guest.command_line().to_string();
        // The image must outlive the guest that has it open.
        debug_assert!(self.image.path().exists());
        Ok(Sample {
            value: value?,
            command_line,
        })
    }
}

fn shape(image: &Path) -> Shape {
    Shape::new(Boot::Pvh)
        .cores(1)
        .memory_mib(MEMORY_MIB)
        .virtio(Device::disk(image))
}
