//! The running commands of readers and operators, over all ways in.
//!
//! A command holds entries of tables such as those of pings, fetches and file operations. None of these is smaller than
//! `USER_COMMANDS_MAX`, so a user's share of the commands is also a share of each table.

use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::metric::Usage;
use rayos_base::share::{has_share_left, share_is_busy};
use rayos_base::subject::Subject;

limits! {
    /// Running commands, of which each reader and operator gets a share. Those of admins are not counted.
    USER_COMMANDS_MAX = 8;
}

/// A command counts as running while its task, or a job that the task has started, holds this.
pub(crate) type CommandSlot = Rc<Subject>;

#[derive(Default)]
pub(crate) struct UserCommands {
    slots: Vec<Weak<Subject>>,
    /// The slot of the task that is being polled.
    pub(super) current: Option<CommandSlot>,
    refused: u64,
}

impl UserCommands {
    /// Counts a command of `user`, or fails if the user's share is in use.
    pub(crate) fn admit(&mut self, user: Subject) -> Result<CommandSlot, Failure> {
        self.slots.retain(|it| it.strong_count() > 0);
        let slot = Rc::new(user);
        let holders = self.slots.iter().filter_map(Weak::upgrade);
        if !has_share_left(USER_COMMANDS_MAX, holders, &slot) {
            self.refused += 1;
            return Err(share_is_busy("running commands"));
        }
        self.slots.push(Rc::downgrade(&slot));
        Ok(slot)
    }

    /// The name of the user whose task is being polled, if they have a quota.
    pub(crate) fn current_user(&self) -> Option<&str> {
        match self.current.as_deref()? {
            Subject::User(user) => Some(user.name()),
            _ => None,
        }
    }

    pub(super) fn usage(&self) -> Usage {
        let running = self.slots.iter().filter(|it| it.strong_count() > 0);
        usage!(USER_COMMANDS_MAX, used: running.count(), refused: self.refused)
    }
}
