//! A program's mount table: its private files and its volumes.

use crate::errno::Errno;
use crate::tree::{FileTree, Inode, InodeContent, InodeId};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// A volume's mount point.
#[derive(Clone)]
pub struct Mount {
    /// The volume's tree number; 0 is the program's private tree.
    pub number: u8,
    pub path: String,
}

pub struct MountTable {
    pub(crate) own: FileTree,
    /// Size limit for all trees together.
    pub bytes_max: usize,
    pub mounts: Vec<Mount>,
    /// The trees of the mounted volumes. They are lent to the program for one time slice at a time.
    lent: Vec<(u8, Box<FileTree>)>,
}

impl MountTable {
    pub(crate) fn new(bytes_max: usize, mounts: Vec<Mount>) -> Self {
        Self {
            own: FileTree::new(0, bytes_max),
            bytes_max: usize::MAX,
            mounts,
            lent: Vec::new(),
        }
    }

    /// Gives the program exclusive use of a volume's tree for one slice.
    pub fn lend_volume(&mut self, number: u8, tree: Box<FileTree>) {
        self.lent.push((number, tree));
    }

    pub fn take_volumes(&mut self) -> impl Iterator<Item = (u8, Box<FileTree>)> {
        self.lent.drain(..)
    }

    /// The path of a preopened directory.
    pub(crate) fn name_of(&self, id: InodeId) -> &str {
        let mut mounts = self.mounts.iter();
        let mount = mounts.find(|mount| mount.number == id.tree());
        mount.map_or("/", |mount| &mount.path)
    }

    fn tree(&self, id: InodeId) -> Result<&FileTree, Errno> {
        if id.tree() == 0 {
            return Ok(&self.own);
        }
        let mut lent = self.lent.iter();
        let found = lent.find(|(number, _)| *number == id.tree());
        found.map(|(_, tree)| &**tree).ok_or(Errno::BadDescriptor)
    }

    pub(crate) fn tree_mut(&mut self, id: InodeId) -> Result<&mut FileTree, Errno> {
        let lent = self.lent.iter_mut().map(|(_, tree)| &mut **tree);
        let (mut found, mut allowance) = (None, self.bytes_max);
        for tree in lent.chain([&mut self.own]) {
            match tree.number() == id.tree() {
                true => found = Some(tree),
                false => allowance = allowance.saturating_sub(tree.used_bytes()),
            }
        }
        let tree = found.ok_or(Errno::BadDescriptor)?;
        tree.allowance = allowance;
        Ok(tree)
    }

    pub(crate) fn node(&self, id: InodeId) -> Result<&Inode, Errno> {
        self.tree(id)?.node(id)
    }

    pub fn node_mut(&mut self, id: InodeId) -> Result<&mut Inode, Errno> {
        self.tree_mut(id)?.node_mut(id)
    }

    pub fn entries(&self, id: InodeId) -> Result<&BTreeMap<Box<str>, InodeId>, Errno> {
        self.tree(id)?.entries(id)
    }

    pub fn create(
        &mut self,
        directory: InodeId,
        name: &str,
        content: InodeContent,
        now: u64,
    ) -> Result<InodeId, Errno> {
        self.tree_mut(directory)?
            .create(directory, name, content, now)
    }

    pub(crate) fn unlink(&mut self, directory: InodeId, name: &str, now: u64) -> Result<(), Errno> {
        self.tree_mut(directory)?.unlink(directory, name, now)
    }

    pub(crate) fn release(&mut self, id: InodeId) {
        if let Ok(tree) = self.tree_mut(id) {
            tree.release(id);
        }
    }

    /// Reads from the offset `at`, and advances it.
    pub fn read(&self, id: InodeId, at: &mut u64, into: &mut [u8]) -> Result<usize, Errno> {
        let count = self.tree(id)?.read(id, *at, into)?;
        *at += count as u64;
        Ok(count)
    }

    /// Writes at the offset `at`, and advances it.
    pub fn write(
        &mut self,
        id: InodeId,
        at: &mut u64,
        data: &[u8],
        now: u64,
    ) -> Result<usize, Errno> {
        self.tree_mut(id)?.write(id, *at, data, now)?;
        *at += data.len() as u64;
        Ok(data.len())
    }

    pub(crate) fn set_size(&mut self, id: InodeId, size: u64, now: u64) -> Result<(), Errno> {
        self.tree_mut(id)?.set_size(id, size, now)
    }
}
