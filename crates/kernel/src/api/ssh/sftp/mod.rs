//! SFTP, which `scp` uses too.
//!
//! The exchange partition is `/files`, the volumes are in `/volumes`.
//!
//! Limits: a session has one file and one directory open; `SSH_OPEN_FILES_MAX` files are open in all, and more wait.
//! Invariant: every request passes the gate as the command that does the same.

mod download;
mod files;
mod place;
mod session;
mod upload;
mod volumes;

use super::SSH_OPEN_FILES_MAX;
use crate::subsystem::{Around, Cx, SharedPipe};
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::failure::Failure;
use rayos_base::oneshot::Answer;
use rayos_base::time::{Duration, Instant};

/// A session lasts as long as its client.
const NO_LIMIT: Duration = Duration::from_secs(10 * 365 * 86_400);
/// For giving back the space of an unfinished upload.
const CLEAN_UP_WITHIN: Duration = Duration::from_secs(60);

/// The paths of the open files of all sessions.
type OpenPaths = Rc<RefCell<Vec<String>>>;

#[derive(Default)]
pub struct Transfers {
    running: Vec<Transfer>,
    /// Once there was a session.
    open: Option<OpenPaths>,
}

struct Transfer {
    task: Answer<Result<(), Failure>>,
    pipe: SharedPipe,
    left_at: Option<Instant>,
}

impl Transfers {
    pub fn start(&mut self, pipe: SharedPipe, around: &mut Around) {
        let session =
            session::Session::new(pipe.clone(), self.open.get_or_insert_default().clone());
        self.running.push(Transfer {
            task: around.start_task(NO_LIMIT, async move |mut cx| {
                session.serve(&mut cx).await;
                Ok(())
            }),
            pipe,
            left_at: None,
        });
    }

    pub fn drop_ended(&mut self, now: Instant) {
        self.running.retain_mut(|it| {
            it.left_at = it.left_at.or(it.pipe.borrow().is_gone.then_some(now));
            !it.task.has_come() && it.left_at.is_none_or(|at| now < at + CLEAN_UP_WITHIN)
        });
    }

    pub const fn count(&self) -> usize {
        self.running.len()
    }

    pub fn open_files(&self) -> usize {
        self.open.as_ref().map_or(0, |it| it.borrow().len())
    }
}

/// The right to have a file open; nobody else has the same one.
struct Hold {
    open: OpenPaths,
    path: String,
    pipe: SharedPipe,
}

impl Hold {
    async fn take(
        cx: &mut Cx,
        open: &OpenPaths,
        path: &str,
        pipe: &SharedPipe,
    ) -> Result<Self, Failure> {
        let is_free = || {
            open.borrow().len() < SSH_OPEN_FILES_MAX && !open.borrow().iter().any(|it| it == path)
        };
        while !is_free() {
            cx.until(|_| is_free() || pipe.borrow().is_gone).await;
            if pipe.borrow().is_gone {
                return Err("the client has left".into());
            }
        }
        open.borrow_mut().push(path.into());
        pipe.borrow_mut().is_holding = true;
        Ok(Self {
            open: open.clone(),
            path: path.into(),
            pipe: pipe.clone(),
        })
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.open.borrow_mut().retain(|it| *it != self.path);
        self.pipe.borrow_mut().is_holding = false;
    }
}
