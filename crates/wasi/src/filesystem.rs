//! Operations on files and directories, for all versions of WASI.

use crate::context::{WasiContext, WasiResult};
use crate::descriptor::{DescriptorTarget, FdFlags, FileDescriptor};
use crate::errno::Errno;
use crate::path::{PATH_BYTES_MAX, ResolvedPath, find};
use crate::tree::{InodeContent, InodeId, InodeTimes};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// A directory's descriptor, and a path relative to it.
pub(crate) type PathAt<'a> = (u32, &'a str);

bitflags::bitflags! {
    /// WASI's `oflags`.
    #[derive(Clone, Copy)]
    pub(crate) struct OpenFlags: u32 {
        const CREATE = 1;
        const DIRECTORY = 2;
        const EXCLUSIVE = 4;
        const TRUNCATE = 8;
    }
}

#[derive(Clone, Copy)]
pub(crate) struct OpenOptions {
    pub open_flags: OpenFlags,
    pub flags: FdFlags,
    pub follow_links: bool,
    pub can_read: bool,
    pub can_write: bool,
}

pub(crate) enum FileType {
    Directory,
    File,
    Link,
}

pub(crate) struct FileStat {
    pub file_type: FileType,
    pub link_count: u32,
    pub size: u64,
    pub times: InodeTimes,
}

impl WasiContext {
    /// The node of an open file or directory.
    pub(crate) fn inode(&self, fd: u32) -> Result<InodeId, Errno> {
        let target = self.descriptors.get(fd)?.target;
        target.node().ok_or(Errno::BadDescriptor)
    }

    /// The node and offset of a descriptor that refers to a file.
    pub(crate) fn file(&self, fd: u32) -> Result<(InodeId, u64), Errno> {
        match self.descriptors.get(fd)?.target {
            DescriptorTarget::File { node, offset } => Ok((node, offset)),
            DescriptorTarget::Directory { .. } => Err(Errno::IsDirectory),
            _ => Err(Errno::NotSeekable),
        }
    }

    pub(crate) fn readable_file(&self, fd: u32) -> Result<InodeId, Errno> {
        let node = self.file(fd)?.0;
        let can_read = self.descriptors.get(fd)?.can_read;
        can_read.then_some(node).ok_or(Errno::BadDescriptor)
    }

    pub(crate) fn writable_file(&self, fd: u32) -> Result<InodeId, Errno> {
        let node = self.file(fd)?.0;
        let can_write = self.descriptors.get(fd)?.can_write;
        can_write.then_some(node).ok_or(Errno::BadDescriptor)
    }

    pub(crate) fn read_at(
        &mut self,
        node: InodeId,
        offset: u64,
        into: &mut [u8],
    ) -> WasiResult<usize> {
        self.files.tree_mut(node)?.read(node, offset, into)
    }

    /// Writes at `offset`, or appends if that is `None`.
    pub(crate) fn write_at(
        &mut self,
        node: InodeId,
        offset: Option<u64>,
        bytes: &[u8],
    ) -> WasiResult<usize> {
        let now = self.wall_time_ns();
        let tree = self.files.tree_mut(node)?;
        tree.write(node, offset.unwrap_or(tree.node(node)?.size()), bytes, now)
    }

    pub(crate) fn set_size(&mut self, node: InodeId, size: u64) -> WasiResult {
        let now = self.wall_time_ns();
        self.files.tree_mut(node)?.set_size(node, size, now)
    }

    /// Blocks until the changes to a node are durable. The caller keeps `version` meanwhile, so that later changes do
    /// not prolong the wait.
    pub(crate) fn sync(&mut self, node: InodeId, version: &mut Option<u64>) -> WasiResult {
        let tree = self.files.tree_mut(node)?;
        tree.sync(*version.get_or_insert(tree.node(node)?.version))?;
        *version = None;
        Ok(())
    }

    pub(crate) fn stat(&self, node: InodeId) -> WasiResult<FileStat> {
        let node = self.files.node(node)?;
        Ok(FileStat {
            file_type: match node.content {
                InodeContent::File(_) | InodeContent::Mapped(_) => FileType::File,
                InodeContent::Directory(_) => FileType::Directory,
                InodeContent::Link(_) => FileType::Link,
            },
            link_count: node.link_count,
            size: node.size(),
            times: node.times,
        })
    }

    pub(crate) fn set_times(
        &mut self,
        node: InodeId,
        accessed: Option<u64>,
        modified: Option<u64>,
    ) -> WasiResult {
        let now = self.wall_time_ns();
        self.files
            .tree_mut(node)?
            .set_times(node, accessed, modified, now)
    }

    fn find(&self, (fd, path): PathAt, follow_links: bool) -> WasiResult<ResolvedPath> {
        let directory = self.descriptors.get(fd)?.directory()?;
        Ok(find(&self.files, directory, path, follow_links)?)
    }

    pub(crate) fn inode_at(&self, path: PathAt, follow_links: bool) -> WasiResult<InodeId> {
        Ok(self.find(path, follow_links)?.existing()?)
    }

    pub(crate) fn create_directory(&mut self, path: PathAt) -> WasiResult {
        let lookup = self.find(path, false)?;
        let now = self.wall_time_ns();
        let content = InodeContent::Directory(BTreeMap::new());
        let files = &mut self.files;
        files.create(lookup.directory, lookup.new_name()?, content, now)?;
        Ok(())
    }

    pub(crate) fn link(&mut self, old: PathAt, new: PathAt, follow_links: bool) -> WasiResult {
        // As on Linux, this call cannot follow symbolic links.
        if follow_links {
            return Err(Errno::Invalid.into());
        }
        let old = self.find(old, false)?;
        let new = self.find(new, false)?;
        let node = old.existing()?;
        if self.files.node(node)?.is_directory() {
            return Err(Errno::NotPermitted.into());
        }
        if node.tree() != new.directory.tree() {
            return Err(Errno::CrossDevice.into());
        }
        let name = new.new_name()?;
        if new.is_directory_wanted {
            return Err(Errno::NoEntry.into());
        }
        let now = self.wall_time_ns();
        let tree = self.files.tree_mut(node)?;
        tree.link(new.directory, name, node, now)
    }

    pub(crate) fn open(&mut self, path: PathAt, options: OpenOptions) -> WasiResult<u32> {
        let has = |flags| options.open_flags.contains(flags);
        if has(OpenFlags::CREATE | OpenFlags::DIRECTORY) {
            return Err(Errno::Invalid.into());
        }

        // An exclusive create must not follow a dangling link, because the link's name already exists.
        let follow_links = options.follow_links && !has(OpenFlags::CREATE | OpenFlags::EXCLUSIVE);
        let lookup = self.find(path, follow_links)?;
        let node = match lookup.node {
            Some(_) if has(OpenFlags::CREATE | OpenFlags::EXCLUSIVE) => {
                return Err(Errno::Exists.into());
            }
            Some(node) => node,
            None if !has(OpenFlags::CREATE) => return Err(Errno::NoEntry.into()),
            None if lookup.is_directory_wanted => return Err(Errno::IsDirectory.into()),
            None => {
                let now = self.wall_time_ns();
                let content = InodeContent::File(Vec::new());
                let files = &mut self.files;
                files.create(lookup.directory, &lookup.name, content, now)?
            }
        };

        let target = match &self.files.node(node)?.content {
            InodeContent::Link(_) => return Err(Errno::Loop.into()),
            InodeContent::Directory(_) if options.can_write || has(OpenFlags::TRUNCATE) => {
                return Err(Errno::IsDirectory.into());
            }
            InodeContent::Directory(_) => DescriptorTarget::Directory {
                node,
                is_preopened: false,
            },
            _ if has(OpenFlags::DIRECTORY) => {
                return Err(Errno::NotDirectory.into());
            }
            _ => DescriptorTarget::File { node, offset: 0 },
        };

        if has(OpenFlags::TRUNCATE) && lookup.node.is_some() {
            self.set_size(node, 0)?;
        }

        let number = self.descriptors.add(FileDescriptor {
            target,
            flags: options.flags,
            can_read: options.can_read,
            can_write: options.can_write,
        })?;
        self.files.tree_mut(node)?.hold(node)?;
        Ok(number)
    }

    pub(crate) fn read_link(&self, path: PathAt) -> WasiResult<String> {
        match &self.files.node(self.inode_at(path, false)?)?.content {
            InodeContent::Link(target) => Ok(String::from(&**target)),
            _ => Err(Errno::Invalid.into()),
        }
    }

    pub(crate) fn remove_directory(&mut self, path: PathAt) -> WasiResult {
        let lookup = self.find(path, false)?;
        if !self.files.entries(lookup.existing()?)?.is_empty() {
            return Err(Errno::NotEmpty.into());
        }
        if &*lookup.name == "." {
            return Err(Errno::Invalid.into());
        }
        let now = self.wall_time_ns();
        self.files.unlink(lookup.directory, &lookup.name, now)
    }

    pub(crate) fn unlink_file(&mut self, path: PathAt) -> WasiResult {
        let lookup = self.find(path, false)?;
        if self.files.node(lookup.existing()?)?.is_directory() {
            return Err(Errno::IsDirectory.into());
        }
        if lookup.is_directory_wanted {
            return Err(Errno::NotDirectory.into());
        }
        let now = self.wall_time_ns();
        self.files.unlink(lookup.directory, &lookup.name, now)
    }

    pub(crate) fn symlink(&mut self, target: &str, path: PathAt) -> WasiResult {
        let lookup = self.find(path, false)?;
        if target.starts_with('/') {
            return Err(Errno::NotPermitted.into());
        }
        if target.len() > PATH_BYTES_MAX {
            return Err(Errno::NameTooLong.into());
        }
        if target.contains('\0') {
            return Err(Errno::Invalid.into());
        }
        let name = lookup.new_name()?;
        let content = InodeContent::Link(target.into());
        if lookup.is_directory_wanted {
            return Err(Errno::NoEntry.into());
        }
        let now = self.wall_time_ns();
        self.files.create(lookup.directory, name, content, now)?;
        Ok(())
    }

    pub(crate) fn rename(&mut self, old: PathAt, new: PathAt) -> WasiResult {
        let old = self.find(old, false)?;
        let new = self.find(new, false)?;
        let node = old.existing()?;
        if &*old.name == "." || &*new.name == "." {
            return Err(Errno::Invalid.into());
        }
        if node.tree() != new.directory.tree() {
            return Err(Errno::CrossDevice.into());
        }

        let is_directory = self.files.node(node)?.is_directory();
        if !is_directory && (old.is_directory_wanted || new.is_directory_wanted) {
            return Err(Errno::NotDirectory.into());
        }
        if is_directory && self.contains(node, new.directory)? {
            return Err(Errno::Invalid.into());
        }

        let now = self.wall_time_ns();
        if let Some(replaced) = new.node.filter(|it| *it != node) {
            let is_other_directory = self.files.node(replaced)?.is_directory();
            match (is_directory, is_other_directory) {
                (true, false) => return Err(Errno::NotDirectory.into()),
                (false, true) => return Err(Errno::IsDirectory.into()),
                (true, true) if !self.files.entries(replaced)?.is_empty() => {
                    return Err(Errno::NotEmpty.into());
                }
                _ => {}
            }
        }

        let tree = self.files.tree_mut(node)?;
        tree.rename((old.directory, &old.name), (new.directory, &new.name), now)
    }

    /// Whether `other` is `directory` or a descendant of it.
    fn contains(&self, directory: InodeId, other: InodeId) -> Result<bool, Errno> {
        let mut below = Vec::from([directory]);
        while let Some(next) = below.pop() {
            if next == other {
                return Ok(true);
            }
            let entries = self.files.entries(next)?.values().copied();
            below.extend(
                entries.filter(|id| matches!(self.files.node(*id), Ok(it) if it.is_directory())),
            );
        }
        Ok(false)
    }
}
