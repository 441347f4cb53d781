//! SFTP, which `scp` uses too.
//!
//! The exchange partition is `/files`, the volumes are in `/volumes`.
//!
//! Limits: one open file and one open directory per session; `SSH_OPEN_FILES_MAX` open files in total, and further
//! opens wait.
//! Invariant: every request is authorised as the equivalent shell command.

mod download;
mod error;
mod files;
mod location;
mod session;
mod upload;
mod volumes;

use super::SSH_OPEN_FILES_MAX;
use crate::subsystem::{KernelContext, SharedPipe, TaskContext};
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::failure::Failure;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};

/// A session lasts as long as its client.
const NO_LIMIT: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Time allowed for freeing the space of an unfinished upload.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The paths of the open files of all sessions.
type OpenPaths = Rc<RefCell<Vec<String>>>;

#[derive(Default)]
pub struct SftpTransfers {
    running: Vec<Transfer>,
    /// Allocated by the first session.
    open: Option<OpenPaths>,
}

struct Transfer {
    task: Receiver<Result<(), Failure>>,
    pipe: SharedPipe,
    disconnected_at: Option<Instant>,
}

impl SftpTransfers {
    pub fn start(&mut self, pipe: SharedPipe, kernel: &mut KernelContext) {
        let session =
            session::SftpSession::new(pipe.clone(), self.open.get_or_insert_default().clone());
        self.running.push(Transfer {
            task: kernel.start_task(NO_LIMIT, async move |mut cx| {
                session.serve(&mut cx).await;
                Ok(())
            }),
            pipe,
            disconnected_at: None,
        });
    }

    pub fn drop_ended(&mut self, now: Instant) {
        self.running.retain_mut(|it| {
            it.disconnected_at =
                it.disconnected_at
                    .or(it.pipe.borrow().is_disconnected.then_some(now));
            !it.task.is_ready()
                && it
                    .disconnected_at
                    .is_none_or(|at| now < at + CLEANUP_TIMEOUT)
        });
    }

    pub const fn count(&self) -> usize {
        self.running.len()
    }

    pub fn open_files(&self) -> usize {
        self.open.as_ref().map_or(0, |it| it.borrow().len())
    }
}

/// Exclusive permission to have a file open.
struct FileLock {
    open: OpenPaths,
    path: String,
    pipe: SharedPipe,
}

impl FileLock {
    async fn acquire(
        cx: &mut TaskContext,
        open: &OpenPaths,
        path: &str,
        pipe: &SharedPipe,
    ) -> Result<Self, Failure> {
        let is_free = || {
            open.borrow().len() < SSH_OPEN_FILES_MAX && !open.borrow().iter().any(|it| it == path)
        };
        while !is_free() {
            cx.until(|_| is_free() || pipe.borrow().is_disconnected)
                .await;
            if pipe.borrow().is_disconnected {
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

impl Drop for FileLock {
    fn drop(&mut self) {
        self.open.borrow_mut().retain(|it| *it != self.path);
        self.pipe.borrow_mut().is_holding = false;
    }
}
