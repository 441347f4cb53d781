//! A file tree: a program's private files in memory, or those of a volume.
//!
//! Limits: the total size, including names.
//! Invariant: a node exists as long as it has a name or is open.

use crate::context::WasiResult;
use crate::errno::Errno;
use crate::guest::copy_prefix;
use crate::volume::{Backing, MappedFile, Record, Room};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::heap::TryGrow;
use serde::{Deserialize, Serialize};

/// The number of bytes of overhead that each node counts towards the size limit.
pub(crate) const NODE_BYTES: usize = 256;
/// The same for each directory entry of a volume.
pub(crate) const ENTRY_BYTES: usize = 64;
pub(crate) const NAME_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InodeId {
    pub(crate) tree: u8,
    pub(crate) index: u32,
}

#[derive(Serialize, Deserialize)]
pub struct FileTree {
    number: u8,
    /// A counter that every change to the tree increments.
    version: u64,
    /// `None` for private files.
    #[serde(skip)]
    pub(crate) backing: Option<Box<Backing>>,
    pub(crate) nodes: Vec<Option<Inode>>,
    /// No slot of `nodes` before this one is free.
    #[serde(skip)]
    first_free: usize,
    /// The memory of nodes and names.
    pub(crate) used: usize,
    pub(crate) limit: usize,
    /// Limit for memory and disk together, of the program that is currently writing.
    pub(crate) allowance: usize,
}

#[derive(Serialize, Deserialize)]
pub struct Inode {
    pub content: InodeContent,
    /// The tree's version at this node's last change.
    pub(crate) version: u64,
    /// Number of directory entries that refer to the node.
    pub(crate) link_count: u32,
    /// Number of open descriptors.
    open_count: u32,
    pub times: InodeTimes,
}

#[derive(Serialize, Deserialize)]
pub enum InodeContent {
    File(Vec<u8>),
    Directory(BTreeMap<Box<str>, InodeId>),
    Link(Box<str>),
    /// A file of a volume.
    Mapped(MappedFile),
}

/// A node's timestamps, in nanoseconds since 1970.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct InodeTimes {
    pub accessed: u64,
    pub modified: u64,
    pub changed: u64,
}

pub(crate) fn check_name(name: &str) -> Result<(), Errno> {
    if matches!(name, "" | "." | "..") || name.contains(['/', '\0']) {
        return Err(Errno::Invalid);
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(Errno::NameTooLong);
    }
    Ok(())
}

impl InodeContent {
    fn bytes(&self) -> usize {
        match self {
            Self::File(bytes) => bytes.len(),
            Self::Link(target) => target.len(),
            Self::Directory(_) | Self::Mapped(_) => 0,
        }
    }
}

impl Inode {
    pub(crate) fn new(content: InodeContent) -> Self {
        Self {
            content,
            version: 0,
            link_count: 0,
            open_count: 0,
            times: InodeTimes::default(),
        }
    }

    pub fn size(&self) -> u64 {
        match &self.content {
            InodeContent::Mapped(file) => file.size,
            content => content.bytes() as u64,
        }
    }

    pub const fn is_directory(&self) -> bool {
        matches!(self.content, InodeContent::Directory(_))
    }
}

impl InodeId {
    pub const ROOT: Self = Self::root(0);

    /// The root of a tree; tree 0 holds a program's private files.
    pub const fn root(tree: u8) -> Self {
        Self { tree, index: 0 }
    }

    pub const fn tree(self) -> u8 {
        self.tree
    }

    pub const fn number(self) -> u64 {
        self.index as u64 + 1
    }
}

impl FileTree {
    pub fn new(number: u8, limit: usize) -> Self {
        let root = Inode {
            link_count: 1,
            ..Inode::new(InodeContent::Directory(BTreeMap::new()))
        };
        Self {
            number,
            version: 0,
            backing: None,
            first_free: 0,
            nodes: Vec::from([Some(root)]),
            used: 0,
            limit,
            allowance: limit,
        }
    }

    pub fn node(&self, id: InodeId) -> Result<&Inode, Errno> {
        let node = self.nodes.get(id.index as usize);
        node.and_then(Option::as_ref).ok_or(Errno::BadDescriptor)
    }

    pub(crate) fn node_mut(&mut self, id: InodeId) -> Result<&mut Inode, Errno> {
        let node = self.nodes.get_mut(id.index as usize);
        node.and_then(Option::as_mut).ok_or(Errno::BadDescriptor)
    }

    pub fn entries(&self, id: InodeId) -> Result<&BTreeMap<Box<str>, InodeId>, Errno> {
        match &self.node(id)?.content {
            InodeContent::Directory(entries) => Ok(entries),
            _ => Err(Errno::NotDirectory),
        }
    }

    fn entries_mut(&mut self, id: InodeId) -> Result<&mut BTreeMap<Box<str>, InodeId>, Errno> {
        match &mut self.node_mut(id)?.content {
            InodeContent::Directory(entries) => Ok(entries),
            _ => Err(Errno::NotDirectory),
        }
    }

    fn room(&self) -> Room {
        Room {
            memory_bytes: self.limit.saturating_sub(self.memory_bytes()),
            total_bytes: self.allowance.saturating_sub(self.used_bytes()),
        }
    }

    fn check_room(&self, bytes: usize) -> Result<(), Errno> {
        let room = self.room();
        if bytes > room.memory_bytes.min(room.total_bytes) {
            return Err(Errno::NoSpace);
        }
        Ok(())
    }

    fn entry_bytes(&self, name: &str) -> usize {
        name.len() + self.backing.as_ref().map_or(0, |_| ENTRY_BYTES)
    }

    /// Blocks until a volume can log a change.
    fn reserve(&mut self) -> WasiResult {
        self.backing.as_mut().map_or(Ok(()), |it| it.reserve_log())
    }

    /// Checks that there can be a new entry, and `bytes` more.
    fn prepare_entry(&mut self, directory: InodeId, name: &str, bytes: usize) -> WasiResult {
        check_name(name)?;
        // The directory was removed but is still open.
        if self.node(directory)?.link_count == 0 {
            return Err(Errno::NoEntry.into());
        }
        if self.entries(directory)?.contains_key(name) {
            return Err(Errno::Exists.into());
        }
        self.check_room(self.entry_bytes(name) + bytes)?;
        // New nodes make the log grow, so they must not take the last of the pool.
        self.backing
            .as_mut()
            .map_or(Ok(()), |it| it.reserve((bytes > 0).into()))
    }

    /// Creates a node and links it into `directory`. A file of a volume must be created empty.
    pub fn create(
        &mut self,
        directory: InodeId,
        name: &str,
        content: InodeContent,
        now: u64,
    ) -> WasiResult<InodeId> {
        let mut node = Inode::new(match content {
            InodeContent::File(_) if self.backing.is_some() => {
                InodeContent::Mapped(MappedFile::default())
            }
            content => content,
        });
        let cost = NODE_BYTES + node.content.bytes();
        self.prepare_entry(directory, name, cost)?;

        self.first_free += self.nodes[self.first_free..]
            .iter()
            .take_while(|it| it.is_some())
            .count();
        if self.first_free == self.nodes.len() {
            self.nodes.try_grow(1).or(Err(Errno::NoSpace))?;
            self.nodes.push(None);
        }

        let id = InodeId {
            tree: self.number,
            index: self.first_free as u32,
        };
        node.times.accessed = now;
        node.times.modified = now;
        if let Some(backing) = &mut self.backing {
            // The log may still have an earlier node of this number, which was open at a power cut.
            backing.transaction.push(Record::Remove { inode: id.index });
            backing.transaction.push(Record::of(id.index, &node));
        }

        self.nodes[self.first_free] = Some(node);
        self.used += cost;
        self.set_entry(directory, name, Some(id), now)?;
        Ok(id)
    }

    /// Adds a directory entry for a node.
    pub(crate) fn link(
        &mut self,
        directory: InodeId,
        name: &str,
        id: InodeId,
        now: u64,
    ) -> WasiResult {
        self.prepare_entry(directory, name, 0)?;
        Ok(self.set_entry(directory, name, Some(id), now)?)
    }

    /// Removes a directory entry of any type.
    pub(crate) fn unlink(&mut self, directory: InodeId, name: &str, now: u64) -> WasiResult {
        self.entries(directory)?.get(name).ok_or(Errno::NoEntry)?;
        self.reserve()?;
        Ok(self.set_entry(directory, name, None, now)?)
    }

    /// Moves an entry atomically, and replaces what has the new name.
    pub(crate) fn rename(
        &mut self,
        old: (InodeId, &str),
        new: (InodeId, &str),
        now: u64,
    ) -> WasiResult {
        let id = *self.entries(old.0)?.get(old.1).ok_or(Errno::NoEntry)?;
        match self.entries(new.0)?.get(new.1) {
            Some(replaced) if *replaced == id => return Ok(()),
            Some(_) => self.reserve()?,
            None => self.prepare_entry(new.0, new.1, 0)?,
        }
        self.set_entry(new.0, new.1, Some(id), now)?;
        Ok(self.set_entry(old.0, old.1, None, now)?)
    }

    fn set_entry(
        &mut self,
        directory: InodeId,
        name: &str,
        new: Option<InodeId>,
        now: u64,
    ) -> Result<(), Errno> {
        let old = self.entries_mut(directory)?.remove(name);
        self.touch(directory, now)?.times.modified = now;
        if let Some(backing) = &mut self.backing {
            let inode = directory.index;
            let name = name.into();
            let child = new.map(|it| it.index);
            backing
                .transaction
                .push(Record::Entry { inode, name, child });
        }
        if let Some(id) = new {
            self.entries_mut(directory)?.insert(name.into(), id);
            self.used += self.entry_bytes(name);
            self.touch(id, now)?.link_count += 1;
        }
        if let Some(id) = old {
            self.used -= self.entry_bytes(name);
            self.touch(id, now)?.link_count -= 1;
            self.maybe_free(id);
        }
        Ok(())
    }

    fn node_and_backing(
        &mut self,
        id: InodeId,
    ) -> Result<(&mut Inode, Option<&mut Backing>), Errno> {
        let node = self
            .nodes
            .get_mut(id.index as usize)
            .and_then(Option::as_mut);
        Ok((
            node.ok_or(Errno::BadDescriptor)?,
            self.backing.as_deref_mut(),
        ))
    }

    /// Records a change to a node.
    fn touch(&mut self, id: InodeId, now: u64) -> Result<&mut Inode, Errno> {
        self.version += 1;
        let version = self.version;
        let (node, backing) = self.node_and_backing(id)?;
        node.version = version;
        node.times.changed = now;
        if let Some(backing) = backing {
            backing.transaction.touch(id.index, node);
        }
        Ok(node)
    }

    pub fn set_times(
        &mut self,
        id: InodeId,
        accessed: Option<u64>,
        modified: Option<u64>,
        now: u64,
    ) -> WasiResult {
        self.reserve()?;
        let times = &mut self.touch(id, now)?.times;
        times.accessed = accessed.unwrap_or(times.accessed);
        times.modified = modified.unwrap_or(times.modified);
        Ok(())
    }

    pub const fn number(&self) -> u8 {
        self.number
    }

    pub const fn root(&self) -> InodeId {
        InodeId::root(self.number)
    }

    /// Resolves a path from the root, without following symbolic links.
    pub fn lookup(&self, path: &str) -> Result<InodeId, Errno> {
        let mut names = path.split('/').filter(|name| !name.is_empty());
        names.try_fold(self.root(), |id, name| {
            self.entries(id)?.get(name).copied().ok_or(Errno::NoEntry)
        })
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.used + self.backing.as_ref().map_or(0, |it| it.memory_bytes())
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.memory_bytes() + self.backing.as_ref().map_or(0, |it| it.data_bytes())
    }

    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Blocks until a volume's changes up to `version` are durable.
    pub fn sync(&mut self, version: u64) -> WasiResult {
        match &mut self.backing {
            Some(backing) if backing.saved_version < version => Err(backing.wait_for_commit()),
            _ => Ok(()),
        }
    }

    /// Records an open descriptor for a node.
    pub(crate) fn hold(&mut self, id: InodeId) -> Result<(), Errno> {
        self.node_mut(id)?.open_count += 1;
        Ok(())
    }

    pub(crate) fn release(&mut self, id: InodeId) {
        if let Ok(node) = self.node_mut(id) {
            // Saturate, because a volume's root is preopened without a call to `hold`.
            node.open_count = node.open_count.saturating_sub(1);
            self.maybe_free(id);
        }
    }

    fn maybe_free(&mut self, id: InodeId) {
        let slot = &mut self.nodes[id.index as usize];
        let Some(node) = slot.take_if(|node| node.link_count == 0 && node.open_count == 0) else {
            return;
        };
        self.used -= NODE_BYTES + node.content.bytes();
        self.first_free = self.first_free.min(id.index as usize);
        self.version += 1;
        if let Some(backing) = &mut self.backing {
            if let InodeContent::Mapped(mut file) = node.content {
                backing.truncate(&mut file, 0);
            }
            // Closing cannot block. Without this record, a mount drops the node because it has no name.
            if !backing.transaction.is_full() {
                backing.transaction.push(Record::Remove { inode: id.index });
            }
        }
    }

    /// Reads from `offset`, and returns the number of bytes read. A volume transfers at most 64 KiB at a time.
    pub fn read(&mut self, id: InodeId, offset: u64, into: &mut [u8]) -> WasiResult<usize> {
        let (node, backing) = self.node_and_backing(id)?;
        match (&node.content, backing) {
            (InodeContent::Mapped(file), Some(backing)) => backing.read(file, offset, into),
            (InodeContent::File(file), _) => Ok(copy_prefix(
                file.get(offset as usize..).unwrap_or_default(),
                into,
            )),
            _ => Err(Errno::IsDirectory.into()),
        }
    }

    /// Writes at `offset`, and returns the number of bytes written. A volume transfers at most 64 KiB at a time.
    pub fn write(&mut self, id: InodeId, offset: u64, bytes: &[u8], now: u64) -> WasiResult<usize> {
        let end = offset
            .checked_add(bytes.len() as u64)
            .ok_or(Errno::FileTooBig)?;
        if bytes.is_empty() {
            return Ok(0);
        }
        if self.backing.is_none() && end > self.node(id)?.size() {
            self.set_size(id, end, now)?;
        }
        let room = self.room();
        let (node, backing) = self.node_and_backing(id)?;
        let count = match (&mut node.content, backing) {
            (InodeContent::Mapped(file), Some(backing)) => {
                backing.write((id.index, file), offset, bytes, room)?
            }
            (InodeContent::File(file), _) => copy_prefix(bytes, &mut file[offset as usize..]),
            _ => return Err(Errno::IsDirectory.into()),
        };
        self.touch(id, now)?.times.modified = now;
        Ok(count)
    }

    pub fn set_size(&mut self, id: InodeId, size: u64, now: u64) -> WasiResult {
        let old = self.node(id)?.size() as usize;
        let new = size as usize;
        let has_room = self.check_room(new.saturating_sub(old));
        let (node, backing) = self.node_and_backing(id)?;
        match (&mut node.content, backing) {
            (InodeContent::Mapped(file), Some(backing)) => {
                backing.set_size(id.index, file, size)?
            }
            (InodeContent::File(file), _) => {
                has_room?;
                file.try_grow(new.saturating_sub(old))
                    .or(Err(Errno::NoSpace))?;
                file.resize(new, 0);
                file.shrink_to(new.saturating_mul(2));
                self.used = self.used - old + new;
            }
            _ => return Err(Errno::IsDirectory.into()),
        }
        self.touch(id, now)?.times.modified = now;
        Ok(())
    }
}
