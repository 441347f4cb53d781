//! A program's mount table: its private files and its volumes.

use crate::context::WasiResult;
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
    lent: Vec<FileTree>,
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
    pub fn lend_volume(&mut self, tree: FileTree) {
        self.lent.push(tree);
    }

    pub fn take_volumes(&mut self) -> impl Iterator<Item = FileTree> {
        self.lent.drain(..)
    }

    /// The path of a preopened directory.
    pub(crate) fn name_of(&self, id: InodeId) -> &str {
        let mut mounts = self.mounts.iter();
        let mount = mounts.find(|mount| mount.number == id.tree());
        mount.map_or("/", |mount| &mount.path)
    }

    fn tree(&self, id: InodeId) -> Result<&FileTree, Errno> {
        let mut trees = self.lent.iter().chain([&self.own]);
        trees
            .find(|it| it.number() == id.tree())
            .ok_or(Errno::BadDescriptor)
    }

    pub(crate) fn tree_mut(&mut self, id: InodeId) -> Result<&mut FileTree, Errno> {
        let mut found = None;
        let mut allowance = self.bytes_max;
        for tree in self.lent.iter_mut().chain([&mut self.own]) {
            if tree.number() == id.tree() {
                found = Some(tree);
            } else {
                allowance = allowance.saturating_sub(tree.used_bytes());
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
    ) -> WasiResult<InodeId> {
        self.tree_mut(directory)?
            .create(directory, name, content, now)
    }

    pub(crate) fn unlink(&mut self, directory: InodeId, name: &str, now: u64) -> WasiResult {
        self.tree_mut(directory)?.unlink(directory, name, now)
    }

    pub(crate) fn release(&mut self, id: InodeId) {
        if let Ok(tree) = self.tree_mut(id) {
            tree.release(id);
        }
    }
}
