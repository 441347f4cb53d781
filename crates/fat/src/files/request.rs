//! Commands on files as requests.

use super::error::FileError;
use crate::path_components;
use alloc::boxed::Box;
use rayos_base::time::Duration;

/// A large file on a slow disk takes a while; then the command is given up.
pub const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileRequest {
    pub path: Box<str>,
    pub action: FileAction,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FileAction {
    List,
    Show,
    /// Reads all of it and answers its SHA-256.
    Sum,
    /// Its lines are to be run: all of it, or nothing.
    Script,
    /// Its text as it is, nothing for a file that is not there yet.
    Edit,
    Put {
        text: Box<str>,
    },
    Append {
        text: Box<str>,
    },
    /// The contents come later, from elsewhere in the kernel.
    Receive,
    /// The contents go elsewhere in the kernel.
    Send,
    Copy {
        to: Box<str>,
    },
    Move {
        to: Box<str>,
    },
    Remove,
    MakeDirectory,
    /// Counts the free clusters.
    CountFree,
    /// The kernel's own: frees clusters that belong to no file.
    Reclaim,
}

impl FileRequest {
    pub fn new(path: &str, action: FileAction) -> Result<Self, FileError> {
        let needs_name = !matches!(
            action,
            FileAction::List | FileAction::CountFree | FileAction::Reclaim
        );
        if needs_name && path_components(path).next().is_none() {
            return Err(FileError::Root);
        }
        let path = path.into();
        Ok(Self { path, action })
    }

    /// What is to be written, when it comes with the request.
    pub fn text(&self) -> Option<&str> {
        match &self.action {
            FileAction::Put { text } | FileAction::Append { text } => Some(text),
            _ => None,
        }
    }

    /// Where a copy or a moved file goes.
    pub fn destination(&self) -> Option<&str> {
        match &self.action {
            FileAction::Copy { to } | FileAction::Move { to } => Some(to),
            _ => None,
        }
    }

    /// Does it only read files and directories?
    pub const fn is_read_only(&self) -> bool {
        matches!(
            self.action,
            FileAction::List
                | FileAction::Show
                | FileAction::Sum
                | FileAction::Script
                | FileAction::Send
        )
    }
}
