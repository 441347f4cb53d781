//! A program's file descriptor table.
//!
//! Limits: `DESCRIPTORS_MAX` at a time.

use crate::errno::Errno;
use crate::tree::InodeId;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Maximum number of open descriptors. This is four times what small programs use on other systems.
const DESCRIPTORS_MAX: usize = 256;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct FileDescriptor {
    pub target: DescriptorTarget,
    pub flags: FdFlags,
    pub can_read: bool,
    pub can_write: bool,
}

impl FileDescriptor {
    /// Creates the descriptor of a standard stream, a socket or a preopened directory.
    pub(crate) fn new(target: DescriptorTarget, flags: FdFlags) -> Self {
        Self {
            target,
            flags,
            can_read: !matches!(
                target,
                DescriptorTarget::Output | DescriptorTarget::ErrorOutput
            ),
            can_write: target != DescriptorTarget::Input,
        }
    }

    /// Whether each write waits for the disk.
    pub(crate) fn is_synced(self) -> bool {
        self.flags.intersects(FdFlags::SYNC | FdFlags::DATA_SYNC)
    }

    pub(crate) const fn directory(self) -> Result<InodeId, Errno> {
        match self.target {
            DescriptorTarget::Directory { node, .. } => Ok(node),
            _ => Err(Errno::NotDirectory),
        }
    }
}

/// WASI's `fdflags`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct FdFlags(u16);

bitflags::bitflags! {
    impl FdFlags: u16 {
        const APPEND = 1;
        const DATA_SYNC = 2;
        const NON_BLOCKING = 4;
        const READ_SYNC = 8;
        const SYNC = 16;
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DescriptorTarget {
    Input,
    Output,
    /// The standard output of a handler.
    Response,
    File {
        node: InodeId,
        offset: u64,
    },
    Directory {
        node: InodeId,
        is_preopened: bool,
    },
    /// A listening socket, by port index.
    Listener(usize),
    Connection(usize),
    ErrorOutput,
}

impl DescriptorTarget {
    pub(crate) const fn node(self) -> Option<InodeId> {
        match self {
            Self::File { node, .. } | Self::Directory { node, .. } => Some(node),
            _ => None,
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct DescriptorTable(Vec<Option<FileDescriptor>>);

impl DescriptorTable {
    pub(crate) fn get(&self, number: u32) -> Result<FileDescriptor, Errno> {
        let slot = self.0.get(number as usize).copied();
        slot.flatten().ok_or(Errno::BadDescriptor)
    }

    pub(crate) fn get_mut(&mut self, number: u32) -> Result<&mut FileDescriptor, Errno> {
        let slot = self.0.get_mut(number as usize);
        slot.and_then(Option::as_mut).ok_or(Errno::BadDescriptor)
    }

    /// Returns a copy of the table for an HTTP handler. The copy has no listeners, and its standard output goes to the
    /// response.
    pub fn clone_for_handler(&self) -> Self {
        let all = self.iter();
        let retained = all.filter(|it| !matches!(it.target, DescriptorTarget::Listener(_)));
        let mut retained = Self(retained.map(Some).collect());
        if let Ok(output) = retained.get_mut(1) {
            output.target = DescriptorTarget::Response;
        }
        retained
    }

    pub fn iter(&self) -> impl Iterator<Item = FileDescriptor> {
        self.0.iter().flatten().copied()
    }

    /// The open files and directories.
    pub fn open_inodes(&self) -> impl Iterator<Item = InodeId> {
        self.iter().filter_map(|it| it.target.node())
    }

    /// Adds a descriptor under the lowest free number.
    pub(crate) fn add(&mut self, descriptor: FileDescriptor) -> Result<u32, Errno> {
        let free = self.0.iter().position(Option::is_none);
        let number = free.unwrap_or(self.0.len());
        if number >= DESCRIPTORS_MAX {
            return Err(Errno::TooManyOpen);
        }
        if free.is_none() {
            self.0.push(None);
        }
        self.0[number] = Some(descriptor);
        Ok(number as u32)
    }

    pub(crate) fn remove(&mut self, number: u32) -> Result<FileDescriptor, Errno> {
        let slot = self.0.get_mut(number as usize);
        slot.and_then(Option::take).ok_or(Errno::BadDescriptor)
    }

    /// Moves descriptor `from` to `to`, and returns the one it replaces.
    pub(crate) fn renumber(&mut self, from: u32, to: u32) -> Result<FileDescriptor, Errno> {
        let closed = self.get(to)?;
        let moved = self.remove(from)?;
        *self.get_mut(to)? = moved;
        Ok(closed)
    }
}
