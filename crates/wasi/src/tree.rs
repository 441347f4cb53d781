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
pub struct NodeId {
    tree: u8,
    index: u32,
}

#[derive(Serialize, Deserialize)]
pub struct Tree {
    number: u8,
    /// Counts changes.
    stamp: u64,
    /// `None` if nothing of it outlives the program.
    #[serde(skip)]
    pub kept: Option<Kept>,
    nodes: Vec<Option<Node>>,
    used: usize,
    limit: usize,
    /// What the program that writes now may fill it to.
    pub allowance: usize,
}

/// How far a tree is on its disk.
#[derive(Default)]
pub struct Kept {
    /// Changes up to that one are.
    pub saved: u64,
    /// A program waits for the others.
    pub is_wanted: bool,
    pub failures: u64,
    /// Why it failed last.
    pub failure: Option<Errno>,
}

#[derive(Serialize, Deserialize)]
pub struct Node {
    pub content: Content,
    /// The last change.
    pub stamp: u64,
    /// In directories.
    names: u32,
    /// Descriptors.
    holders: u32,
    pub times: Times,
}

#[derive(Serialize, Deserialize)]
pub enum Content {
    File(Vec<u8>),
    Directory(BTreeMap<Box<str>, NodeId>),
    Link(Box<str>),
}

/// In nanoseconds since 1970.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Times {
    pub accessed: u64,
    pub modified: u64,
    pub changed: u64,
}

impl Times {
    const fn all(now: u64) -> Self {
        Self {
            accessed: now,
            modified: now,
            changed: now,
        }
    }
}

impl Content {
    fn bytes(&self) -> usize {
        match self {
            Self::File(bytes) => bytes.len(),
            Self::Link(target) => target.len(),
            Self::Directory(_) => 0,
        }
    }
}

impl Node {
    pub fn size(&self) -> u64 {
        self.content.bytes() as u64
    }

    pub const fn names(&self) -> u32 {
        self.names
    }

    pub const fn is_directory(&self) -> bool {
        matches!(self.content, Content::Directory(_))
    }
}

impl NodeId {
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

impl Tree {
    pub fn new(number: u8, limit: usize) -> Self {
        let root = Node {
            content: Content::Directory(BTreeMap::new()),
            stamp: 0,
            names: 1,
            holders: 0,
            times: Times::default(),
        };
        Self {
            number,
            stamp: 0,
            kept: None,
            nodes: Vec::from([Some(root)]),
            used: 0,
            limit,
            allowance: limit,
        }
    }

    pub fn node(&self, id: NodeId) -> Result<&Node, Errno> {
        let node = self.nodes.get(id.index as usize);
        node.and_then(Option::as_ref).ok_or(Errno::BadDescriptor)
    }

    pub fn node_mut(&mut self, id: NodeId) -> Result<&mut Node, Errno> {
        let node = self.nodes.get_mut(id.index as usize);
        node.and_then(Option::as_mut).ok_or(Errno::BadDescriptor)
    }

    pub fn entries(&self, id: NodeId) -> Result<&BTreeMap<Box<str>, NodeId>, Errno> {
        match &self.node(id)?.content {
            Content::Directory(entries) => Ok(entries),
            _ => Err(Errno::NotDirectory),
        }
    }

    fn entries_mut(&mut self, id: NodeId) -> Result<&mut BTreeMap<Box<str>, NodeId>, Errno> {
        match &mut self.node_mut(id)?.content {
            Content::Directory(entries) => Ok(entries),
            _ => Err(Errno::NotDirectory),
        }
    }

    fn take(&mut self, bytes: usize) -> Result<(), Errno> {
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
        directory: NodeId,
        name: &str,
        content: Content,
        now: u64,
    ) -> Result<NodeId, Errno> {
        if self.kept.is_some() && matches!(content, Content::Link(_)) {
            return Err(Errno::NotSupported);
        }
        self.take(NODE_BYTES + content.bytes())?;
        let (cost, free) = (
            NODE_BYTES + content.bytes(),
            self.nodes.iter().position(Option::is_none),
        );
        let index = free.unwrap_or(self.nodes.len());
        if free.is_none() {
            self.nodes.push(None);
        }
        self.nodes[index] = Some(Node {
            content,
            stamp: 0,
            names: 0,
            holders: 0,
            times: Times::all(now),
        });
        let id = NodeId {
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
        directory: NodeId,
        name: &str,
        id: NodeId,
        now: u64,
    ) -> Result<(), Errno> {
        if name.len() > NAME_BYTES_MAX {
            return Err(Errno::NameTooLong);
        }
        let parent = self.node(directory)?;
        // A removed directory that somebody still has open.
        if parent.names == 0 {
            return Err(Errno::NoEntry);
        }
        if self.entries(directory)?.contains_key(name) {
            return Err(Errno::Exists);
        }
        if self.kept.is_some() {
            self.check_name(directory, name)?;
        }
        self.take(name.len())?;
        self.entries_mut(directory)?.insert(name.into(), id);
        self.node_mut(id)?.names += 1;
        self.touch(directory, now)
    }

    /// The disk does not take all names, and to it `A` is `a`.
    fn check_name(&self, directory: NodeId, name: &str) -> Result<(), Errno> {
        let name = LongName::typed(name).map_err(|_| Errno::NameTooLong)?;
        name.check_new().map_err(|_| Errno::Invalid)?;
        let mut others = self.entries(directory)?.keys();
        let is_alike = |other: &str| LongName::typed(other).is_ok_and(|it| it.is_alike(&name));
        match others.any(|other| is_alike(other)) {
            true => Err(Errno::Exists),
            false => Ok(()),
        }
    }

    /// Takes a name away, whatever it names.
    pub fn unlink(&mut self, directory: NodeId, name: &str, now: u64) -> Result<(), Errno> {
        let id = self
            .entries_mut(directory)?
            .remove(name)
            .ok_or(Errno::NoEntry)?;
        self.used -= name.len();
        self.touch(directory, now)?;
        self.node_mut(id)?.names -= 1;
        self.maybe_free(id);
        Ok(())
    }

    fn touch(&mut self, id: NodeId, now: u64) -> Result<(), Errno> {
        self.stamp += 1;
        let stamp = self.stamp;
        let node = self.node_mut(id)?;
        node.stamp = stamp;
        (node.times.modified, node.times.changed) = (now, now);
        Ok(())
    }

    pub const fn number(&self) -> u8 {
        self.number
    }

    pub const fn used_bytes(&self) -> usize {
        self.used
    }

    pub const fn stamp(&self) -> u64 {
        self.stamp
    }

    /// Is there something that the disk does not have?
    pub fn is_unsaved(&self) -> bool {
        self.kept
            .as_ref()
            .is_some_and(|kept| kept.saved < self.stamp)
    }

    /// Is a node as safe as it will be? Else whoever keeps the tree is asked to see to it. Says why that has failed
    /// since there were so many failures.
    pub fn sync(&mut self, id: NodeId, failures: u64) -> Option<Result<(), Errno>> {
        let stamp = self.node(id).map_or(0, |node| node.stamp);
        match &mut self.kept {
            Some(kept) if stamp <= kept.saved => Some(Ok(())),
            Some(kept) if kept.failures > failures => Some(kept.failure.map_or(Ok(()), Err)),
            Some(kept) => {
                kept.is_wanted = true;
                None
            }
            None => Some(Ok(())),
        }
    }

    /// Somebody has it open.
    pub fn hold(&mut self, id: NodeId) -> Result<(), Errno> {
        self.node_mut(id)?.holders += 1;
        Ok(())
    }

    pub fn release(&mut self, id: NodeId) {
        if let Ok(node) = self.node_mut(id) {
            // A volume's root is given to programs without being held.
            node.holders = node.holders.saturating_sub(1);
            self.maybe_free(id);
        }
    }

    fn maybe_free(&mut self, id: NodeId) {
        let place = &mut self.nodes[id.index as usize];
        if let Some(node) = place.take_if(|node| node.names == 0 && node.holders == 0) {
            self.used -= NODE_BYTES + node.content.bytes();
        }
    }

    fn file(&self, id: NodeId) -> Result<&Vec<u8>, Errno> {
        match &self.node(id)?.content {
            Content::File(bytes) => Ok(bytes),
            _ => Err(Errno::IsDirectory),
        }
    }

    /// Fills `into` from there on; says with how much.
    pub fn read(&self, id: NodeId, offset: u64, into: &mut [u8]) -> Result<usize, Errno> {
        let rest = usize::try_from(offset).ok();
        let rest = rest.and_then(|offset| self.file(id).ok()?.get(offset..));
        let rest = rest.unwrap_or_default();
        let count = rest.len().min(into.len());
        into[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    /// Writes all of it, and zeros before it where there was nothing.
    pub fn write(&mut self, id: NodeId, offset: u64, bytes: &[u8], now: u64) -> Result<(), Errno> {
        let start = usize::try_from(offset).map_err(|_| Errno::FileTooBig)?;
        let end = start.checked_add(bytes.len()).ok_or(Errno::FileTooBig)?;
        if end > self.file(id)?.len() {
            self.set_size(id, end as u64, now)?;
        }
        if let Content::File(file) = &mut self.node_mut(id)?.content {
            file[start..end].copy_from_slice(bytes);
        }
        self.touch(id, now)
    }

    pub fn set_size(&mut self, id: NodeId, size: u64, now: u64) -> Result<(), Errno> {
        let size = usize::try_from(size).map_err(|_| Errno::FileTooBig)?;
        let old = self.file(id)?.len();
        if size > old {
            self.take(size - old)?;
        }
        let Content::File(file) = &mut self.node_mut(id)?.content else {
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
