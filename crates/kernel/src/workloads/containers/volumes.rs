//! Volumes: folders of the exchange partition that programs use as theirs.
//!
//! While a container uses a volume, its files are in memory, and lent to one program at a time.
//!
//! Limits: `CONTAINER_VOLUMES_MAX` in use, each with `bytes_max` of memory.

use super::volume::Volume;
use crate::workloads::name::Name;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_fat::files::Files;
use rayos_wasi::{Mount, World};

limits! {
    /// Volumes that containers use at the same time; their files are in memory.
    CONTAINER_VOLUMES_MAX = 8;
}

pub struct Volumes {
    places: [Option<Volume>; CONTAINER_VOLUMES_MAX],
    pub bytes_max: usize,
}

/// How far a volume is that a container wants.
pub enum Opened {
    Ready(u8),
    Pending,
    Failed(String),
}

impl Volumes {
    pub const fn new(bytes_max: usize) -> Self {
        Self {
            places: [const { None }; CONTAINER_VOLUMES_MAX],
            bytes_max,
        }
    }

    /// Memory that is kept for those in use.
    pub fn reserved_bytes(&self) -> usize {
        self.places.iter().flatten().count() * self.bytes_max
    }

    /// The number of a volume's tree, once its files are here.
    pub fn open(&mut self, now: Instant, name: &Name) -> Opened {
        let has_name = |it: &Option<Volume>| it.as_ref().is_some_and(|it| it.name == *name);
        let known = self.places.iter().position(has_name);
        let place = known.or_else(|| self.places.iter().position(Option::is_none));
        let Some(index) = place else {
            return Opened::Failed("too many volumes are in use; stop a container".into());
        };
        let (number, bytes_max) = (index as u8 + 1, self.bytes_max);
        let place = &mut self.places[index];
        let volume = place.get_or_insert_with(|| Volume::new(name.clone(), number, bytes_max, now));
        if let Some(why) = volume.failure.take() {
            *place = None;
            return Opened::Failed(format!("volume {name}: {why}"));
        }
        match volume.is_loaded {
            true => Opened::Ready(number),
            false => Opened::Pending,
        }
    }

    /// Where a container finds its volumes, once all of them are here.
    pub fn open_all(
        &mut self,
        now: Instant,
        wanted: &[(Name, String)],
    ) -> Option<Result<Vec<Mount>, String>> {
        let mut mounts = Vec::new();
        for (name, path) in wanted {
            match self.open(now, name) {
                Opened::Failed(why) => return Some(Err(why)),
                Opened::Pending => {}
                Opened::Ready(number) => mounts.push(Mount {
                    number,
                    path: path.clone(),
                }),
            }
        }
        (mounts.len() == wanted.len()).then_some(Ok(mounts))
    }

    /// Gives a program its volumes for a slice; says whether all of them are here.
    pub fn lend(&mut self, world: &mut World) -> bool {
        let numbers: Vec<u8> = world.files.mounts.iter().map(|it| it.number).collect();
        let is_here = |it: &Volume| it.is_loaded && it.tree.is_some();
        let is_here = |number: &u8| self.place(*number).is_some_and(is_here);
        if !numbers.iter().all(is_here) {
            return false;
        }
        for number in numbers {
            if let Some(tree) = self.place_mut(number).and_then(|it| it.tree.take()) {
                world.files.lend(number, tree);
            }
        }
        true
    }

    pub fn take_back(&mut self, world: &mut World) {
        for (number, tree) in world.files.take_back() {
            if let Some(volume) = self.place_mut(number) {
                volume.tree = Some(tree);
            }
        }
    }

    /// A program has ended.
    pub fn release(&mut self, world: &World) {
        for node in world.open.nodes().filter(|node| node.tree() > 0) {
            if let Some(volume) = self.place_mut(node.tree()) {
                volume.released.push(node);
            }
        }
    }

    /// A program is gone with the volumes that it had; the disk has what was synced.
    pub fn reload(&mut self, now: Instant, world: &[Mount]) {
        let bytes_max = self.bytes_max;
        for number in world.iter().map(|it| it.number) {
            if let Some(volume) = self.place_mut(number) {
                *volume = Volume::new(volume.name.clone(), number, bytes_max, now);
            }
        }
    }

    /// The power is to go soon.
    pub fn settle(&mut self) {
        let trees = self
            .places
            .iter_mut()
            .flatten()
            .filter_map(|it| it.tree.as_mut());
        let kept = trees.filter_map(|tree| tree.kept.as_mut());
        kept.for_each(|kept| kept.is_wanted = true);
    }

    /// Goes on with reading and writing; says whether programs may find something new.
    pub fn step(
        &mut self,
        now: Instant,
        files: &mut Files,
        is_used: impl Fn(&Name) -> bool,
        tell: &mut dyn FnMut(&Name, &str),
    ) -> bool {
        let mut is_news = false;
        for place in &mut self.places {
            let Some(volume) = place else { continue };
            is_news |= volume.step(now, files, tell);
            if !is_used(&volume.name) && volume.is_idle() {
                *place = None;
            }
        }
        is_news
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let volumes = self.places.iter().flatten();
        volumes.filter_map(Volume::next_deadline).min()
    }

    /// Is all on the disk that programs have written?
    pub fn are_saved(&self) -> bool {
        let is_unsaved = |it: &Volume| it.tree.as_ref().is_some_and(|tree| tree.is_unsaved());
        !self.places.iter().flatten().any(is_unsaved)
    }

    pub fn usage(&self) -> Usage {
        usage!(CONTAINER_VOLUMES_MAX, used: self.places.iter().flatten().count())
    }

    fn place(&self, number: u8) -> Option<&Volume> {
        self.places
            .get(usize::from(number).checked_sub(1)?)?
            .as_ref()
    }

    fn place_mut(&mut self, number: u8) -> Option<&mut Volume> {
        self.places
            .get_mut(usize::from(number).checked_sub(1)?)?
            .as_mut()
    }
}
