//! An in-memory file tree: a program's private files, or a volume.
//!
//! Limits: the total size, including names.
//! Invariant: a node exists as long as it has a name or is open.

use crate::errno::Errno;
use crate::guest::copy_prefix;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::heap::TryGrow;
use serde::{Deserialize, Serialize};

/// The number of bytes of overhead that each node counts towards the size limit.
const NODE_BYTES: usize = 256;
pub(crate) const NAME_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InodeId {
    tree: u8,
    index: u32,
}

#[derive(Serialize, Deserialize)]
pub struct FileTree {
    number: u8,
    /// A counter that every change to the tree increments.
    version: u64,
    /// The write-back state, or `None` if the tree is not backed by a disk.
    #[serde(skip)]
    pub writeback: Option<WritebackState>,
    nodes: Vec<Option<Inode>>,
    used: usize,
    limit: usize,
    /// Size limit for the program that is currently writing.
    pub allowance: usize,
}

/// Write-back state of a disk-backed tree.
#[derive(Default)]
pub struct WritebackState {
    /// The latest version that is on disk.
    pub saved: u64,
    /// Whether an immediate write-back has been requested.
    pub is_requested: bool,
    pub failures: u64,
    /// The error of the last failed write-back.
    pub failure: Option<Errno>,
    pub check_name: Option<CheckName>,
}

/// Checks that the disk's file system can store a new name in a directory with these entries.
type CheckName = fn(&str, &BTreeMap<Box<str>, InodeId>) -> Result<(), Errno>;

#[derive(Serialize, Deserialize)]
pub struct Inode {
    pub content: InodeContent,
    /// The tree's version at this node's last change.
    pub version: u64,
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
}

/// A node's timestamps, in nanoseconds since 1970.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct InodeTimes {
    pub accessed: u64,
    pub modified: u64,
    pub changed: u64,
}

impl InodeContent {
    fn bytes(&self) -> usize {
        match self {
            Self::File(bytes) => bytes.len(),
            Self::Link(target) => target.len(),
            Self::Directory(_) => 0,
        }
    }
}

impl Inode {
    pub fn size(&self) -> u64 {
        self.content.bytes() as u64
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
            content: InodeContent::Directory(BTreeMap::new()),
            version: 0,
            link_count: 1,
            open_count: 0,
            times: InodeTimes::default(),
        };
        Self {
            number,
            version: 0,
            writeback: None,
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

    fn charge(&mut self, bytes: usize) -> Result<(), Errno> {
        let used = self.used.checked_add(bytes).ok_or(Errno::NoSpace)?;
        if used > self.limit.min(self.allowance) {
            return Err(Errno::NoSpace);
        }
        self.used = used;
        Ok(())
    }

    /// Creates a node and links it into `directory`.
    pub fn create(
        &mut self,
        directory: InodeId,
        name: &str,
        content: InodeContent,
        now: u64,
    ) -> Result<InodeId, Errno> {
        if self.writeback.is_some() && matches!(content, InodeContent::Link(_)) {
            return Err(Errno::NotSupported);
        }
        let cost = NODE_BYTES + content.bytes();
        self.charge(cost)?;
        let free = self.nodes.iter().position(Option::is_none);
        let index = free.unwrap_or(self.nodes.len());
        if free.is_none() {
            self.nodes.push(None);
        }
        self.nodes[index] = Some(Inode {
            content,
            version: 0,
            link_count: 0,
            open_count: 0,
            times: InodeTimes {
                accessed: now,
                modified: now,
                changed: now,
            },
        });
        let id = InodeId {
            tree: self.number,
            index: index as u32,
        };
        self.touch(id, now)?;
        self.link(directory, name, id, now).inspect_err(|_| {
            self.nodes[index] = None;
            self.used -= cost;
        })?;
        Ok(id)
    }

    /// Adds a directory entry for a node.
    pub(crate) fn link(
        &mut self,
        directory: InodeId,
        name: &str,
        id: InodeId,
        now: u64,
    ) -> Result<(), Errno> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno::NameTooLong);
        }
        let parent = self.node(directory)?;
        // The directory was removed but is still open.
        if parent.link_count == 0 {
            return Err(Errno::NoEntry);
        }
        if self.entries(directory)?.contains_key(name) {
            return Err(Errno::Exists);
        }
        if let Some(check_name) = self.writeback.as_ref().and_then(|it| it.check_name) {
            check_name(name, self.entries(directory)?)?;
        }
        self.charge(name.len())?;
        self.entries_mut(directory)?.insert(name.into(), id);
        self.node_mut(id)?.link_count += 1;
        self.touch(directory, now)
    }

    /// Removes a directory entry of any type.
    pub(crate) fn unlink(&mut self, directory: InodeId, name: &str, now: u64) -> Result<(), Errno> {
        let id = self
            .entries_mut(directory)?
            .remove(name)
            .ok_or(Errno::NoEntry)?;
        self.used -= name.len();
        self.touch(directory, now)?;
        self.node_mut(id)?.link_count -= 1;
        self.maybe_free(id);
        Ok(())
    }

    fn touch(&mut self, id: InodeId, now: u64) -> Result<(), Errno> {
        self.version += 1;
        let version = self.version;
        let node = self.node_mut(id)?;
        node.version = version;
        (node.times.modified, node.times.changed) = (now, now);
        Ok(())
    }

    pub const fn number(&self) -> u8 {
        self.number
    }

    pub(crate) const fn used_bytes(&self) -> usize {
        self.used
    }

    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Whether there are changes that are not on disk.
    pub fn has_unsaved_changes(&self) -> bool {
        self.writeback
            .as_ref()
            .is_some_and(|writeback| writeback.saved < self.version)
    }

    /// Polls whether a node is durable. Returns `Ok` if the node is saved or the tree has no disk. Returns the error if
    /// the failure count has risen above `failures`. Otherwise, requests write-back and returns `None`.
    pub(crate) fn sync(&mut self, id: InodeId, failures: u64) -> Option<Result<(), Errno>> {
        let version = self.node(id).map_or(0, |node| node.version);
        match &mut self.writeback {
            Some(writeback) if version <= writeback.saved => Some(Ok(())),
            Some(writeback) if writeback.failures > failures => {
                Some(writeback.failure.map_or(Ok(()), Err))
            }
            Some(writeback) => {
                writeback.is_requested = true;
                None
            }
            None => Some(Ok(())),
        }
    }

    /// Records an open descriptor for a node.
    pub(crate) fn hold(&mut self, id: InodeId) -> Result<(), Errno> {
        self.node_mut(id)?.open_count += 1;
        Ok(())
    }

    pub fn release(&mut self, id: InodeId) {
        if let Ok(node) = self.node_mut(id) {
            // Saturate, because a volume's root is preopened without a call to `hold`.
            node.open_count = node.open_count.saturating_sub(1);
            self.maybe_free(id);
        }
    }

    fn maybe_free(&mut self, id: InodeId) {
        let slot = &mut self.nodes[id.index as usize];
        if let Some(node) = slot.take_if(|node| node.link_count == 0 && node.open_count == 0) {
            self.used -= NODE_BYTES + node.content.bytes();
        }
    }

    fn file(&self, id: InodeId) -> Result<&Vec<u8>, Errno> {
        match &self.node(id)?.content {
            InodeContent::File(bytes) => Ok(bytes),
            _ => Err(Errno::IsDirectory),
        }
    }

    /// Reads from `offset`, and returns the number of bytes read.
    pub fn read(&self, id: InodeId, offset: u64, into: &mut [u8]) -> Result<usize, Errno> {
        let rest = usize::try_from(offset).ok();
        let rest = rest.and_then(|offset| self.file(id).ok()?.get(offset..));
        Ok(copy_prefix(rest.unwrap_or_default(), into))
    }

    /// Writes all of `bytes` at `offset`, filling any hole with zeros.
    pub fn write(&mut self, id: InodeId, offset: u64, bytes: &[u8], now: u64) -> Result<(), Errno> {
        let start = usize::try_from(offset).map_err(|_| Errno::FileTooBig)?;
        let end = start.checked_add(bytes.len()).ok_or(Errno::FileTooBig)?;
        if end > self.file(id)?.len() {
            self.set_size(id, end as u64, now)?;
        }
        if let InodeContent::File(file) = &mut self.node_mut(id)?.content {
            file[start..end].copy_from_slice(bytes);
        }
        self.touch(id, now)
    }

    pub(crate) fn set_size(&mut self, id: InodeId, size: u64, now: u64) -> Result<(), Errno> {
        let size = usize::try_from(size).map_err(|_| Errno::FileTooBig)?;
        let old = self.file(id)?.len();
        if size > old {
            self.charge(size - old)?;
        }
        let InodeContent::File(file) = &mut self.node_mut(id)?.content else {
            return Err(Errno::IsDirectory);
        };
        if file.try_grow(size.saturating_sub(old)).is_err() {
            self.used -= size - old;
            return Err(Errno::NoSpace);
        }
        file.resize(size, 0);
        file.shrink_to(size.saturating_mul(2));
        self.used -= old.saturating_sub(size);
        self.touch(id, now)
    }
}
