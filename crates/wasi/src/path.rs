//! Path resolution that never leaves the starting directory.

use crate::errno::Errno;
use crate::mounts::MountTable;
use crate::tree::{InodeContent, InodeId};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The maximum number of symbolic links to follow. A longer chain is treated as a loop.
const LINKS_MAX: usize = 32;
pub(crate) const PATH_BYTES_MAX: usize = 4_096;

pub(crate) struct ResolvedPath {
    pub directory: InodeId,
    /// The name in `directory`; `.` if the path resolves to the starting directory or ends in `..`.
    pub name: Box<str>,
    /// The node that the path names, or `None` if its last component does not exist.
    pub node: Option<InodeId>,
    /// Whether the path ends with a slash, and so must name a directory.
    pub is_directory_wanted: bool,
}

impl ResolvedPath {
    pub(crate) fn existing(&self) -> Result<InodeId, Errno> {
        self.node.ok_or(Errno::NoEntry)
    }

    /// Returns the name for a new entry. Fails if the entry already exists.
    pub(crate) fn new_name(&self) -> Result<&str, Errno> {
        match self.node {
            Some(_) => Err(Errno::Exists),
            None => Ok(&self.name),
        }
    }
}

/// Resolves a path. A symbolic link in the last component is followed only if `follow_links` is set.
pub(crate) fn find(
    mounts: &MountTable,
    base: InodeId,
    path: &str,
    follow_links: bool,
) -> Result<ResolvedPath, Errno> {
    match path {
        _ if path.len() > PATH_BYTES_MAX => return Err(Errno::NameTooLong),
        "" => return Err(Errno::NoEntry),
        _ if path.contains('\0') => return Err(Errno::Invalid),
        _ => {}
    }

    let mut ancestors = Vec::from([base]);
    let mut parts = Vec::new();
    push(path, &mut parts)?;
    let mut links = 0;
    while let Some(part) = parts.pop() {
        let directory = ancestors.last().copied().unwrap_or(base);
        match part {
            "" | "." => continue,
            ".." if ancestors.len() == 1 => return Err(Errno::NotPermitted),
            ".." => {
                ancestors.pop();
                continue;
            }
            _ => {}
        }

        let node = mounts.entries(directory)?.get(part).copied();
        let is_last = parts.iter().all(|rest| matches!(*rest, "" | "."));
        let is_directory_wanted = is_last && !parts.is_empty();
        let content = match node {
            Some(id) => Some(&mounts.node(id)?.content),
            None => None,
        };

        match content {
            Some(InodeContent::Link(target)) if !is_last || follow_links => {
                links += 1;
                if links > LINKS_MAX {
                    return Err(Errno::Loop);
                }
                push(target, &mut parts)?;
            }
            Some(InodeContent::Directory(_)) if !is_last => ancestors.extend(node),
            Some(InodeContent::File(_) | InodeContent::Mapped(_))
                if !is_last || is_directory_wanted =>
            {
                return Err(Errno::NotDirectory);
            }
            None if !is_last => return Err(Errno::NoEntry),
            _ => {
                return Ok(ResolvedPath {
                    directory,
                    name: part.into(),
                    node,
                    is_directory_wanted,
                });
            }
        }
    }

    let directory = ancestors.last().copied().unwrap_or(base);
    Ok(ResolvedPath {
        directory,
        name: ".".into(),
        node: Some(directory),
        is_directory_wanted: true,
    })
}

/// Puts the parts of a path on the stack, the first one on top.
fn push<'a>(path: &'a str, parts: &mut Vec<&'a str>) -> Result<(), Errno> {
    if path.starts_with('/') {
        return Err(Errno::NotPermitted);
    }
    // Without this limit, symbolic links could expand a short path to millions of components.
    if parts.len() + path.len() > PATH_BYTES_MAX {
        return Err(Errno::NameTooLong);
    }
    parts.extend(path.rsplit('/'));
    Ok(())
}
