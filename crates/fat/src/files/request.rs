//! Requests for file operations.

use super::error::FileError;
use crate::path_components;
use alloc::boxed::Box;
use rayos_base::time::Duration;

/// Command timeout; long enough for a large file on a slow disk.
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
    /// Computes the file's SHA-256.
    Sum,
    /// Reads a script to run; fails unless all of it fits.
    Script,
    /// Reads the text verbatim; a missing file counts as empty.
    Edit,
    Put {
        text: Box<str>,
    },
    Append {
        text: Box<str>,
    },
    /// Writes contents that the caller streams in.
    Receive,
    /// Streams the contents to the caller.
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
    /// Internal: frees clusters that belong to no file.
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

    /// The text to write, if it is part of the request.
    pub fn text(&self) -> Option<&str> {
        match &self.action {
            FileAction::Put { text } | FileAction::Append { text } => Some(text),
            _ => None,
        }
    }

    /// Where a copy or a moved file goes.
    pub(crate) fn destination(&self) -> Option<&str> {
        match &self.action {
            FileAction::Copy { to } | FileAction::Move { to } => Some(to),
            _ => None,
        }
    }

    /// Whether the request only reads files and directories.
    pub(crate) const fn is_read_only(&self) -> bool {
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
