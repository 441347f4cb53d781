//! Commands on files as requests.

use super::error::FileError;
use crate::path_names;
use alloc::boxed::Box;
use rayos_base::time::Duration;

/// A large file on a slow disk takes a while; then the command is given up.
pub const LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wish {
    pub path: Box<str>,
    pub act: Act,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Act {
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
    Measure,
    /// The kernel's own: frees clusters that belong to no file.
    Reclaim,
}

impl Wish {
    pub fn new(path: &str, act: Act) -> Result<Self, FileError> {
        let is_about_a_name = !matches!(act, Act::List | Act::Measure | Act::Reclaim);
        if is_about_a_name && path_names(path).next().is_none() {
            return Err(FileError::Root);
        }
        let path = path.into();
        Ok(Self { path, act })
    }

    /// What is to be written, when it comes with the request.
    pub fn text(&self) -> Option<&str> {
        match &self.act {
            Act::Put { text } | Act::Append { text } => Some(text),
            _ => None,
        }
    }

    /// Where a copy or a moved file goes.
    pub fn destination(&self) -> Option<&str> {
        match &self.act {
            Act::Copy { to } | Act::Move { to } => Some(to),
            _ => None,
        }
    }

    /// Does it only read files and directories?
    pub const fn is_look(&self) -> bool {
        matches!(
            self.act,
            Act::List | Act::Show | Act::Sum | Act::Script | Act::Send
        )
    }
}
