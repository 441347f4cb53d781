//! Who may use which files.
//!
//! FAT records no owners, so the path decides: `apps` belongs to the users, and all else to the kernel and the admins.
//! `Files::start` demands a [`FileOwner`], so no caller can leave out the check.

use super::client::{FileAction, FileRequest};
use crate::path_components;
use rayos_base::subject::UserId;

const USERS_FOLDER: &str = "apps";
/// Users may run a program wherever it is.
const PROGRAM_EXTENSIONS: [&str; 2] = [".wasm", ".native"];

/// The rights with which a file operation runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileOwner {
    pub may_read_all: bool,
    pub may_write_all: bool,
    /// The user whose share pays for new clusters. Without one, the operation may also use the reserve.
    pub payer: Option<UserId>,
}

impl FileOwner {
    pub const KERNEL: Self = Self {
        may_read_all: true,
        may_write_all: true,
        payer: None,
    };

    pub fn may_read(&self, path: &str) -> bool {
        self.may_read_all || is_user_file(path)
    }

    fn may_write(&self, path: &str) -> bool {
        self.may_write_all || is_user_file(path)
    }

    pub(super) fn allows(&self, request: &FileRequest) -> bool {
        let path = &*request.path;
        match &request.action {
            FileAction::List | FileAction::CountFree => true,
            FileAction::Send => self.may_read(path) || is_program_file(path),
            FileAction::Show | FileAction::Sum | FileAction::Script | FileAction::Edit => {
                self.may_read(path)
            }
            FileAction::Copy { to } => self.may_read(path) && self.may_write(to),
            FileAction::Move { to } => self.may_write(path) && self.may_write(to),
            FileAction::Put { .. }
            | FileAction::Append { .. }
            | FileAction::Receive
            | FileAction::Remove
            | FileAction::MakeDirectory => self.may_write(path),
            FileAction::Reclaim => self.may_write_all,
        }
    }
}

pub fn is_user_file(path: &str) -> bool {
    path_components(path).next() == Some(USERS_FOLDER) && !path.contains("..")
}

/// Whether the argument names a program file rather than an image.
pub fn is_program_file(path: &str) -> bool {
    PROGRAM_EXTENSIONS.iter().any(|it| path.ends_with(it))
}
