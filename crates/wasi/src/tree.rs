//! Files in memory: a program's own, or those of a volume that a disk keeps.
//!
//! Limits: the bytes that all of it may take, names included.
//! Invariant: a node is there as long as it has a name or somebody has it open.

use crate::errno::Errno;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::heap::TryGrow;
use rayos_fat::LongName;
use serde::{Deserialize, Serialize};

/// What a node takes besides its contents.
const NODE_BYTES: usize = 256;
const NAME_BYTES_MAX: usize = 255;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InodeId {
    tree: u8,
    index: u32,
}

#[derive(Serialize, Deserialize)]
pub struct FileTree {
    number: u8,
    /// Counts changes.
    version: u64,
    /// `None` if nothing of it outlives the program.
    #[serde(skip)]
    pub writeback: Option<WritebackState>,
    nodes: Vec<Option<Inode>>,
    used: usize,
    limit: usize,
    /// What the program that writes now may fill it to.
    pub allowance: usize,
}

/// How far a tree is on its disk.
#[derive(Default)]
pub struct WritebackState {
    /// Changes up to that one are.
    pub saved: u64,
    /// A program waits for the others.
    pub is_requested: bool,
    pub failures: u64,
    /// Why it failed last.
    pub failure: Option<Errno>,
}

#[derive(Serialize, Deserialize)]
pub struct Inode {
    pub content: InodeContent,
    /// The last change.
    pub version: u64,
    /// In directories.
    link_count: u32,
    /// Descriptors.
    open_count: u32,
    pub times: InodeTimes,
}

#[derive(Serialize, Deserialize)]
pub enum InodeContent {
    File(Vec<u8>),
    Directory(BTreeMap<Box<str>, InodeId>),
    Link(Box<str>),
}

/// In nanoseconds since 1970.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct InodeTimes {
    pub accessed: u64,
    pub modified: u64,
    pub changed: u64,
}

impl InodeTimes {
    const fn all(now: u64) -> Self {
        Self {
            accessed: now,
            modified: now,
            changed: now,
        }
    }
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

    pub const fn link_count(&self) -> u32 {
        self.link_count
    }

    pub const fn is_directory(&self) -> bool {
        matches!(self.content, InodeContent::Directory(_))
    }
}

impl InodeId {
    pub const ROOT: Self = Self::root(0);

    /// The root of the tree with that number; that of a program's own files is 0.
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

    pub fn node_mut(&mut self, id: InodeId) -> Result<&mut Inode, Errno> {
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

    /// Makes a node and gives it its first name.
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
        self.charge(NODE_BYTES + content.bytes())?;
        let (cost, free) = (
            NODE_BYTES + content.bytes(),
            self.nodes.iter().position(Option::is_none),
        );
        let index = free.unwrap_or(self.nodes.len());
        if free.is_none() {
            self.nodes.push(None);
        }
        self.nodes[index] = Some(Inode {
            content,
            version: 0,
            link_count: 0,
            open_count: 0,
            times: InodeTimes::all(now),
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

    /// Gives a node one more name.
    pub fn link(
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
        // A removed directory that somebody still has open.
        if parent.link_count == 0 {
            return Err(Errno::NoEntry);
        }
        if self.entries(directory)?.contains_key(name) {
            return Err(Errno::Exists);
        }
        if self.writeback.is_some() {
            self.check_name(directory, name)?;
        }
        self.charge(name.len())?;
        self.entries_mut(directory)?.insert(name.into(), id);
        self.node_mut(id)?.link_count += 1;
        self.touch(directory, now)
    }

    /// The disk does not take all names, and to it `A` is `a`.
    fn check_name(&self, directory: InodeId, name: &str) -> Result<(), Errno> {
        let name = LongName::parse(name).map_err(|_| Errno::NameTooLong)?;
        name.check_new().map_err(|_| Errno::Invalid)?;
        let mut others = self.entries(directory)?.keys();
        let is_alike =
            |other: &str| LongName::parse(other).is_ok_and(|it| it.eq_ignore_case(&name));
        match others.any(|other| is_alike(other)) {
            true => Err(Errno::Exists),
            false => Ok(()),
        }
    }

    /// Takes a name away, whatever it names.
    pub fn unlink(&mut self, directory: InodeId, name: &str, now: u64) -> Result<(), Errno> {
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

    pub const fn used_bytes(&self) -> usize {
        self.used
    }

    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Is there something that the disk does not have?
    pub fn is_unsaved(&self) -> bool {
        self.writeback
            .as_ref()
            .is_some_and(|writeback| writeback.saved < self.version)
    }

    /// Is a node as safe as it will be? Else whoever keeps the tree is asked to see to it. Says why that has failed
    /// since there were so many failures.
    pub fn sync(&mut self, id: InodeId, failures: u64) -> Option<Result<(), Errno>> {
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

    /// Somebody has it open.
    pub fn hold(&mut self, id: InodeId) -> Result<(), Errno> {
        self.node_mut(id)?.open_count += 1;
        Ok(())
    }

    pub fn release(&mut self, id: InodeId) {
        if let Ok(node) = self.node_mut(id) {
            // A volume's root is given to programs without being held.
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

    /// Fills `into` from there on; says with how much.
    pub fn read(&self, id: InodeId, offset: u64, into: &mut [u8]) -> Result<usize, Errno> {
        let rest = usize::try_from(offset).ok();
        let rest = rest.and_then(|offset| self.file(id).ok()?.get(offset..));
        let rest = rest.unwrap_or_default();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    /// Writes all of it, and zeros before it where there was nothing.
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

    pub fn set_size(&mut self, id: InodeId, size: u64, now: u64) -> Result<(), Errno> {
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
