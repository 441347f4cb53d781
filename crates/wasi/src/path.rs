//! Finds what a path names, without ever leaving the directory it starts from.

use crate::errno::Errno;
use crate::mounts::MountTable;
use crate::tree::{InodeContent, InodeId};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Links that lead to links; more are taken for a circle.
const LINKS_MAX: usize = 32;
const PATH_BYTES_MAX: usize = 4_096;

pub struct ResolvedPath {
    pub directory: InodeId,
    /// The name in it; `.` if the path leads to where it starts from, or to a directory above.
    pub name: Box<str>,
    /// `None` if only the name is missing.
    pub node: Option<InodeId>,
    /// The path ends with a slash.
    pub is_directory_wanted: bool,
}

impl ResolvedPath {
    pub fn existing(&self) -> Result<InodeId, Errno> {
        self.node.ok_or(Errno::NoEntry)
    }

    /// A name that can be given to something new.
    pub fn new_name(&self) -> Result<&str, Errno> {
        match self.node {
            Some(_) => Err(Errno::Exists),
            None => Ok(&self.name),
        }
    }
}

/// Follows a link at the path's end only if told so.
pub fn find(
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
            Some(InodeContent::File(_)) if !is_last || is_directory_wanted => {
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
    // Links could else make millions of parts of a short path.
    if parts.len() + path.len() > PATH_BYTES_MAX {
        return Err(Errno::NameTooLong);
    }
    parts.extend(path.rsplit('/'));
    Ok(())
}
