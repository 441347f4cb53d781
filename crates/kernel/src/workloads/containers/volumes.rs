//! Volumes: directories of the exchange partition that containers mount.
//!
//! While a container uses a volume, its files are in memory, and lent to one program at a time.
//!
//! Limits: `CONTAINER_VOLUMES_MAX` in use, each with `bytes_max` of memory.

use super::volume::ContainerVolume;
use crate::workloads::name::Name;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_fat::files::Files;
use rayos_wasi::{Mount, WasiContext};

limits! {
    /// Volumes in use by containers at the same time; their files are held in memory.
    CONTAINER_VOLUMES_MAX = 8;
}

#[derive(Default)]
pub struct ContainerVolumes {
    slots: [Option<ContainerVolume>; CONTAINER_VOLUMES_MAX],
    pub bytes_max: usize,
}

impl ContainerVolumes {
    pub const fn new(bytes_max: usize) -> Self {
        Self {
            slots: [const { None }; CONTAINER_VOLUMES_MAX],
            bytes_max,
        }
    }

    /// Memory reserved for the volumes in use.
    pub fn reserved_bytes(&self) -> usize {
        self.slots.iter().flatten().count() * self.bytes_max
    }

    /// Opens a volume; yields its tree number once it is loaded.
    fn open(&mut self, now: Instant, name: &Name) -> Result<Option<u8>, String> {
        let has_name =
            |it: &Option<ContainerVolume>| it.as_ref().is_some_and(|it| it.name == *name);
        let known = self.slots.iter().position(has_name);
        let slot = known.or_else(|| self.slots.iter().position(Option::is_none));
        let index = slot.ok_or("too many volumes are in use; stop a container")?;
        let (number, bytes_max) = (index as u8 + 1, self.bytes_max);
        let slot = &mut self.slots[index];
        let volume =
            slot.get_or_insert_with(|| ContainerVolume::new(name.clone(), number, bytes_max, now));
        if let Some(why) = volume.failure.take() {
            *slot = None;
            return Err(format!("volume {name}: {why}"));
        }
        Ok(volume.is_loaded.then_some(number))
    }

    /// Opens a container's volumes; yields the mounts once all are loaded.
    pub fn open_all(
        &mut self,
        now: Instant,
        wanted: &[(Name, String)],
    ) -> Result<Option<Vec<Mount>>, String> {
        let mut mounts = Vec::new();
        for (name, path) in wanted {
            let path = path.clone();
            mounts.extend(self.open(now, name)?.map(|number| Mount { number, path }));
        }
        Ok((mounts.len() == wanted.len()).then_some(mounts))
    }

    /// Lends a program its volumes for one slice. Returns `false` if any is unavailable.
    pub fn lend(&mut self, wasi: &mut WasiContext) -> bool {
        let numbers: Vec<u8> = wasi.files.mounts.iter().map(|it| it.number).collect();
        let is_available = |it: &ContainerVolume| it.is_loaded && it.tree.is_some();
        let is_available = |number: &u8| self.slot(*number).is_some_and(is_available);
        if !numbers.iter().all(is_available) {
            return false;
        }
        for number in numbers {
            if let Some(tree) = self.slot_mut(number).and_then(|it| it.tree.take()) {
                wasi.files.lend(number, tree);
            }
        }
        true
    }

    pub fn take_back(&mut self, wasi: &mut WasiContext) {
        for (number, tree) in wasi.files.take_back() {
            if let Some(volume) = self.slot_mut(number) {
                volume.tree = Some(tree);
            }
        }
    }

    /// Releases the nodes that an ended program left open.
    pub fn release(&mut self, wasi: &WasiContext) {
        for node in wasi.descriptors.nodes().filter(|node| node.tree() > 0) {
            if let Some(volume) = self.slot_mut(node.tree()) {
                volume.released.push(node);
            }
        }
    }

    /// Reloads volumes that were lost with an instance; only data already on disk survives.
    pub fn reload(&mut self, now: Instant, mounts: &[Mount]) {
        let bytes_max = self.bytes_max;
        for number in mounts.iter().map(|it| it.number) {
            if let Some(volume) = self.slot_mut(number) {
                *volume = ContainerVolume::new(volume.name.clone(), number, bytes_max, now);
            }
        }
    }

    /// Requests immediate write-back before a shutdown.
    pub fn flush(&mut self) {
        let trees = self
            .slots
            .iter_mut()
            .flatten()
            .filter_map(|it| it.tree.as_mut());
        let writeback = trees.filter_map(|tree| tree.writeback.as_mut());
        writeback.for_each(|writeback| writeback.is_requested = true);
    }

    /// Advances loading and write-back. Returns whether programs should be woken.
    pub fn step(
        &mut self,
        now: Instant,
        files: &mut Files,
        is_used: impl Fn(&Name) -> bool,
        on_error: &mut dyn FnMut(&Name, &str),
    ) -> bool {
        let mut has_changed = false;
        for slot in &mut self.slots {
            let Some(volume) = slot else { continue };
            has_changed |= volume.step(now, files, on_error);
            if !is_used(&volume.name) && volume.is_idle() {
                *slot = None;
            }
        }
        has_changed
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let volumes = self.slots.iter().flatten();
        volumes.filter_map(ContainerVolume::next_deadline).min()
    }

    /// Whether all changes are on disk.
    pub fn are_saved(&self) -> bool {
        let is_unsaved =
            |it: &ContainerVolume| it.tree.as_ref().is_some_and(|tree| tree.is_unsaved());
        !self.slots.iter().flatten().any(is_unsaved)
    }

    pub fn usage(&self) -> Usage {
        usage!(CONTAINER_VOLUMES_MAX, used: self.slots.iter().flatten().count())
    }

    fn slot(&self, number: u8) -> Option<&ContainerVolume> {
        self.slots
            .get(usize::from(number).checked_sub(1)?)?
            .as_ref()
    }

    fn slot_mut(&mut self, number: u8) -> Option<&mut ContainerVolume> {
        self.slots
            .get_mut(usize::from(number).checked_sub(1)?)?
            .as_mut()
    }
}
