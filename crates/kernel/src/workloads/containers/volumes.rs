//! Volumes: directories of the exchange partition that containers mount.
//!
//! While a container uses a volume, its files are in memory, and lent to one program at a time.
//!
//! Limits: `CONTAINER_VOLUMES_MAX` in use, each with `bytes_max` of memory.
//!
//! Files are written whole, and removals come last. So if a program renames a new file over an old one, one of the two
//! survives a power cut.

use crate::subsystem::KernelContext;
use crate::workloads::name::Name;
use crate::workloads::schedule::all_services;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::heap::TryGrow;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{FileAction, FileError, FileTask, Files, listing};
use rayos_fat::{FatError, LongName};
use rayos_wasi::{Errno, FileTree, InodeContent, InodeId, Mount, WasiContext};

/// Write-back interval for data that the program has not synced.
const WRITEBACK_INTERVAL: Duration = Duration::from_secs(1);
/// Retry interval while the file system is busy.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

limits! {
    /// The maximum number of volumes in use at once. Their files are held in memory.
    CONTAINER_VOLUMES_MAX = 8;
}

#[derive(Default)]
pub(super) struct ContainerVolumes {
    slots: [Option<ContainerVolume>; CONTAINER_VOLUMES_MAX],
    pub bytes_max: usize,
}

impl super::Containers {
    /// Returns the directories of this node's containers, and of services, even those without a replica here.
    pub fn volume_directories(cx: &KernelContext) -> BTreeSet<String> {
        let containers = cx.get::<Self>().table.all.iter();
        let own = containers.flat_map(|it| it.settings.volumes.clone());
        let volumes = own.chain(all_services(cx.config.current()).flat_map(|it| it.volumes));
        volumes.map(|it| it.0.as_str().into()).collect()
    }

    /// Returns a volume that is in memory, whose write-back would undo changes to its directory.
    pub fn open_volume(&self) -> Option<&str> {
        Some(self.volumes.slots.iter().flatten().next()?.name.as_str())
    }
}

impl ContainerVolumes {
    pub(super) const fn new(bytes_max: usize) -> Self {
        Self {
            slots: [const { None }; CONTAINER_VOLUMES_MAX],
            bytes_max,
        }
    }

    /// Memory reserved for the volumes in use.
    pub(super) fn reserved_bytes(&self) -> usize {
        self.slots.iter().flatten().count() * self.bytes_max
    }

    /// Opens a volume. Returns the number of its file tree, or `None` while it is loading.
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

    /// Opens a container's volumes. Returns their mounts, or `None` while any is loading.
    pub(super) fn open_all(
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
    pub(super) fn lend(&mut self, wasi: &mut WasiContext) -> bool {
        let numbers: Vec<u8> = wasi.files.mounts.iter().map(|it| it.number).collect();
        let is_available = |it: &mut ContainerVolume| it.is_loaded && it.tree.is_some();
        let is_available = |number: &u8| self.slot_mut(*number).is_some_and(is_available);
        if !numbers.iter().all(is_available) {
            return false;
        }
        for number in numbers {
            if let Some(tree) = self.slot_mut(number).and_then(|it| it.tree.take()) {
                wasi.files.lend_volume(number, tree);
            }
        }
        true
    }

    pub(super) fn take_back(&mut self, wasi: &mut WasiContext) {
        for (number, tree) in wasi.files.take_volumes() {
            if let Some(volume) = self.slot_mut(number) {
                volume.tree = Some(tree);
            }
        }
    }

    /// Releases the inodes that a program left open when it ended.
    pub(super) fn release(&mut self, wasi: &WasiContext) {
        for node in wasi
            .descriptors
            .open_inodes()
            .filter(|node| node.tree() > 0)
        {
            if let Some(volume) = self.slot_mut(node.tree()) {
                volume.released.push(node);
            }
        }
    }

    /// Reloads the volumes that were on loan to a program whose instance was lost. Only data that is already on disk
    /// survives.
    pub(super) fn reload(&mut self, now: Instant, mounts: &[Mount]) {
        let bytes_max = self.bytes_max;
        for number in mounts.iter().map(|it| it.number) {
            if let Some(volume) = self.slot_mut(number) {
                *volume = ContainerVolume::new(volume.name.clone(), number, bytes_max, now);
            }
        }
    }

    /// Requests immediate write-back before a shutdown.
    pub(super) fn flush(&mut self) {
        let trees = self
            .slots
            .iter_mut()
            .flatten()
            .filter_map(|it| it.tree.as_mut());
        let writeback = trees.filter_map(|tree| tree.writeback.as_mut());
        writeback.for_each(|writeback| writeback.is_requested = true);
    }

    /// Advances loading and write-back. Returns whether programs should be woken.
    pub(super) fn step(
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

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let volumes = self.slots.iter().flatten();
        volumes.filter_map(ContainerVolume::next_deadline).min()
    }

    /// Whether all changes are on disk.
    pub(super) fn are_saved(&self) -> bool {
        let is_unsaved = |it: &ContainerVolume| {
            it.tree
                .as_ref()
                .is_some_and(|tree| tree.has_unsaved_changes())
        };
        !self.slots.iter().flatten().any(is_unsaved)
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(CONTAINER_VOLUMES_MAX, used: self.slots.iter().flatten().count())
    }

    fn slot_mut(&mut self, number: u8) -> Option<&mut ContainerVolume> {
        self.slots
            .get_mut(usize::from(number).checked_sub(1)?)?
            .as_mut()
    }
}

/// Why a load or write-back failed.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
enum SyncError {
    #[error("{0}")]
    File(#[from] FileError),
    #[error("{0}: {1}")]
    Write(String, FileError),
    #[error("its files are in use")]
    InUse,
    #[error("a parent folder is missing")]
    NoParent,
    #[error("its files exceed the memory limit of a volume")]
    NoMemory,
}

/// Checks that a name can be stored on FAT, which restricts names and ignores case.
fn check_name(name: &str, entries: &BTreeMap<Box<str>, InodeId>) -> Result<(), Errno> {
    let name = LongName::parse(name).map_err(|_| Errno::NameTooLong)?;
    name.check_creatable().map_err(|_| Errno::Invalid)?;
    let is_alike = |other: &str| LongName::parse(other).is_ok_and(|it| it.eq_ignore_case(&name));
    match entries.keys().any(|other| is_alike(other)) {
        true => Err(Errno::Exists),
        false => Ok(()),
    }
}

pub(super) struct ContainerVolume {
    pub name: Name,
    /// The volume's files, or `None` while they are lent to a program.
    pub tree: Option<Box<FileTree>>,
    /// Why loading failed.
    pub failure: Option<String>,
    pub is_loaded: bool,
    /// The paths that exist on disk. A file maps to the version that was last written, and a directory maps to `None`.
    on_disk: BTreeMap<String, Option<u64>>,
    /// Whether a write has failed, in which case `on_disk` may be wrong.
    needs_resync: bool,
    steps: VecDeque<Step>,
    running: Option<(Step, u64, FileTask)>,
    /// The tree's version when `steps` was planned.
    planned: Option<u64>,
    next_at: Instant,
    /// The inodes that programs left open when they ended. These inodes have yet to be released.
    pub released: Vec<InodeId>,
    bytes_max: usize,
}

/// A disk operation on a path relative to the volume's directory.
#[cfg_attr(test, derive(PartialEq, Debug))]
enum Step {
    List(String),
    Read(String),
    Write(String),
    MakeDirectory(String),
    Remove(String),
}

impl ContainerVolume {
    pub(super) fn new(name: Name, number: u8, bytes_max: usize, now: Instant) -> Self {
        Self {
            name,
            tree: Some(Box::new(FileTree::new(number, bytes_max))),
            failure: None,
            is_loaded: false,
            on_disk: BTreeMap::new(),
            needs_resync: false,
            steps: [
                Step::MakeDirectory(String::new()),
                Step::List(String::new()),
            ]
            .into(),
            running: None,
            planned: None,
            next_at: now,
            released: Vec::new(),
            bytes_max,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        let is_saved = self
            .tree
            .as_ref()
            .is_some_and(|tree| !tree.has_unsaved_changes());
        self.running.is_none() && self.steps.is_empty() && is_saved
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let tree = self.tree.as_ref()?;
        if self.running.is_some() || self.failure.is_some() {
            return None;
        }
        let is_busy = !self.is_loaded || self.planned.is_some();
        let is_wanted = tree
            .writeback
            .as_ref()
            .is_some_and(|writeback| writeback.is_requested);
        match is_busy || tree.has_unsaved_changes() {
            false => None,
            true if is_wanted && !is_busy && !self.needs_resync => Some(Instant::ZERO),
            true => Some(self.next_at),
        }
    }

    pub(super) fn step(
        &mut self,
        now: Instant,
        files: &mut Files,
        on_error: &mut dyn FnMut(&Name, &str),
    ) -> bool {
        if let Some(tree) = &mut self.tree {
            self.released.drain(..).for_each(|node| tree.release(node));
        }
        self.advance(now, files).unwrap_or_else(|why| {
            if !self.needs_resync {
                on_error(&self.name, &why.to_string());
            }
            self.fail(now, why);
            true
        })
    }

    fn advance(&mut self, now: Instant, files: &mut Files) -> Result<bool, SyncError> {
        if let Some((_, _, work)) = &mut self.running {
            let Some(result) = work.step(files) else {
                return Ok(false);
            };
            if let Some((step, version, _)) = self.running.take() {
                self.on_done(step, version, result)?;
            }
        }
        if self.next_deadline().is_none_or(|at| now < at) {
            return Ok(false);
        }
        match self.steps.pop_front() {
            Some(step) => self.start(now, step, files)?,
            None if !self.is_loaded || self.planned.is_some() => return Ok(self.end(now)),
            None => self.plan(now),
        }
        Ok(false)
    }

    /// Completes a load or write-back after its last step.
    fn end(&mut self, now: Instant) -> bool {
        let tree = invariant!(some &mut self.tree, "a lent volume is never due");
        let saved = self.planned.take().unwrap_or(tree.version());
        let writeback = tree.writeback.get_or_insert_default();
        writeback.check_name = Some(check_name);
        (writeback.saved, writeback.is_requested) = (saved, false);
        (self.is_loaded, self.needs_resync, self.next_at) = (true, false, now + WRITEBACK_INTERVAL);
        true
    }

    fn fail(&mut self, now: Instant, why: SyncError) {
        self.steps.clear();
        (self.planned, self.needs_resync, self.next_at) = (None, true, now + WRITEBACK_INTERVAL);
        let writeback = self.tree.as_mut().and_then(|tree| tree.writeback.as_mut());
        if let Some(writeback) = writeback {
            const FULL: FileError = FileError::Fat(FatError::Full);
            let is_full = matches!(why, SyncError::File(FULL) | SyncError::Write(_, FULL));
            writeback.failure = Some(if is_full { Errno::NoSpace } else { Errno::Io });
            writeback.is_requested = false;
            writeback.failures += 1;
        }
        if !self.is_loaded {
            self.failure = Some(why.to_string());
        }
    }

    fn start(&mut self, now: Instant, step: Step, files: &mut Files) -> Result<(), SyncError> {
        // Schedule a retry; this is undone if the step starts now.
        let at = core::mem::replace(&mut self.next_at, now + RETRY_INTERVAL);
        let tree = invariant!(some & self.tree, "a lent volume is never due");
        let (mut version, mut bytes) = (0, Vec::new());
        let (path, act) = match &step {
            Step::List(path) => (path, FileAction::List),
            Step::Read(path) => (path, FileAction::Send),
            Step::MakeDirectory(path) => (path, FileAction::MakeDirectory),
            Step::Remove(path) => (path, FileAction::Remove),
            Step::Write(path) => {
                // Skip a file that has been removed since planning. The next write-back removes it from the disk.
                let Some(node) = find(tree, path).and_then(|id| tree.node(id).ok()) else {
                    self.next_at = at;
                    return Ok(());
                };
                if let InodeContent::File(contents) = &node.content {
                    if bytes.try_grow_exact(contents.len()).is_err() {
                        self.steps.push_front(step);
                        return Ok(());
                    }
                    bytes.extend_from_slice(contents);
                }
                version = node.version;
                (path, FileAction::Receive)
            }
        };
        let path = join(&self.name, path);
        let work = match act {
            FileAction::List | FileAction::Send => {
                FileTask::read(files, &path, act, self.bytes_max)
            }
            _ => FileTask::write(files, &path, act, bytes),
        };
        match work {
            Ok(work) => (self.running, self.next_at) = (Some((step, version, work)), at),
            Err(FileError::Busy) => self.steps.push_front(step),
            Err(why) => return Err(why.into()),
        }
        Ok(())
    }

    fn on_done(
        &mut self,
        step: Step,
        version: u64,
        result: Result<Vec<u8>, FileError>,
    ) -> Result<(), SyncError> {
        match step {
            // Ignore the result: the directory may exist already, and any other error makes a later step fail.
            Step::MakeDirectory(path) => drop(self.on_disk.insert(path, None)),
            Step::Remove(path) => {
                if !self.needs_resync {
                    result?;
                }
                self.on_disk.remove(&path);
            }
            Step::Write(path) => {
                result.map_err(|why| SyncError::Write(path.clone(), why))?;
                self.on_disk.insert(path, Some(version));
            }
            Step::List(path) => {
                let listed = result?;
                for row in listing::parse_rows(&listed) {
                    let below = join(&path, row.name);
                    if row.is_directory {
                        self.add(&below, InodeContent::Directory(BTreeMap::new()))?;
                        self.steps.push_back(Step::List(below));
                    } else {
                        self.steps.push_back(Step::Read(below));
                    }
                }
            }
            Step::Read(path) => self.add(&path, InodeContent::File(result?))?,
        }
        Ok(())
    }

    /// Adds a file or directory read from disk to the tree.
    fn add(&mut self, path: &str, content: InodeContent) -> Result<(), SyncError> {
        let tree = self.tree.as_mut().ok_or(SyncError::InUse)?;
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = find(tree, directory).ok_or(SyncError::NoParent)?;
        let is_file = matches!(content, InodeContent::File(_));
        let id = tree
            .create(parent, name, content, 0)
            .map_err(|_| SyncError::NoMemory)?;
        let version = tree.node(id).map_or(0, |node| node.version);
        self.on_disk.insert(path.into(), is_file.then_some(version));
        Ok(())
    }

    /// Plans the steps that bring the disk up to date with memory.
    fn plan(&mut self, now: Instant) {
        let tree = invariant!(some & self.tree, "a lent volume is never due");
        let mut wanted = BTreeMap::new();
        let mut folders = Vec::from([(String::new(), InodeId::root(tree.number()))]);
        while let Some((folder, id)) = folders.pop() {
            let Ok(entries) = tree.entries(id) else {
                continue;
            };
            for (name, id) in entries {
                let path = join(&folder, name);
                let node = tree.node(*id).ok();
                let file = node.filter(|node| !node.is_directory());
                if file.is_none() {
                    folders.push((path.clone(), *id));
                }
                wanted.insert(path, file.map(|node| node.version));
            }
        }
        if self.needs_resync {
            self.steps.push_back(Step::MakeDirectory(String::new()));
        }
        // Returns whether the path or one of its ancestors has changed from a file to a directory, or the reverse.
        let is_replaced = |path: &str| {
            let ancestors = path.match_indices('/').map(|(at, _)| &path[..at]);
            ancestors.chain([path]).any(|path| {
                let kinds = self.on_disk.get(path).zip(wanted.get(path));
                kinds.is_some_and(|(old, new)| old.is_some() != new.is_some())
            })
        };
        // Replace paths only after the other writes, which may save files that were moved from those paths.
        let (mut replacements, mut gone) = (VecDeque::new(), Vec::new());
        for path in self.on_disk.keys().rev() {
            if is_replaced(path) {
                replacements.push_back(Step::Remove(path.clone()));
            } else if !path.is_empty() && !wanted.contains_key(path) {
                gone.push(path.clone());
            }
        }
        for (path, version) in &wanted {
            if self.needs_resync || self.on_disk.get(path) != Some(version) {
                let steps = match is_replaced(path) {
                    true => &mut replacements,
                    false => &mut self.steps,
                };
                steps.push_back(match version {
                    Some(_) => Step::Write(path.clone()),
                    None => Step::MakeDirectory(path.clone()),
                });
            }
        }
        self.steps.extend(replacements);
        self.steps.extend(gone.into_iter().map(Step::Remove));
        (self.planned, self.next_at) = (Some(tree.version()), now);
    }
}

/// Joins two paths, either of which may be empty.
fn join(folder: &str, path: &str) -> String {
    format!("{folder}/{path}").trim_matches('/').into()
}

fn find(tree: &FileTree, path: &str) -> Option<InodeId> {
    let mut names = path.split('/').filter(|name| !name.is_empty());
    names.try_fold(InodeId::root(tree.number()), |id, name| {
        tree.entries(id).ok()?.get(name).copied()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_emptied_before_a_file_replaces_it() {
        let mut volume = ContainerVolume::new(Name::truncated("v"), 1, 1 << 20, Instant::ZERO);
        for path in ["d", "moved"] {
            assert_eq!(volume.add(path, InodeContent::File(Vec::new())), Ok(()));
        }
        volume.on_disk = BTreeMap::from([
            ("d".into(), None),
            ("d/child".into(), Some(1)),
            ("d2".into(), Some(1)),
        ]);
        volume.steps.clear();
        volume.plan(Instant::ZERO);
        let expected = [
            Step::Write("moved".into()),
            Step::Remove("d/child".into()),
            Step::Remove("d".into()),
            Step::Write("d".into()),
            Step::Remove("d2".into()),
        ];
        assert_eq!(volume.steps, expected);
    }
}
