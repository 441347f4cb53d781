//! Runs `e2fsck` on a disk, in a sandbox that does nothing else.
//!
//! A damaged file system is untrusted input, so the RayOS kernel never parses one. The init runs `e2fsck` and forwards
//! what it prints.
//!
//! Limits: `FSCKS_MAX` at a time, of which one user may take only a part, and one for each volume.

use super::{INIT_MEMORY_BYTES, Init, PROTOCOL_ERROR, next_event};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::vm::sandbox::SandboxLimits;
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::share::has_share_left;
use rayos_base::subject::UserId;
use rayos_init_protocol::fsck::{FsckMode, FsckProgress, FsckVerdict, OutputSummary};
use rayos_init_protocol::{Event, HostRequest};
use rayos_volumes::VolumeName;

const FSCKS_MAX: usize = 4;
/// The sandbox may use one byte of memory for this many bytes of the volume, which is 32 bytes for each inode. It takes
/// only what `e2fsck` touches.
const VOLUME_BYTES_PER_MEMORY_BYTE: u64 = 512;
const IO_ERRORS: &str =
    "the volume had I/O errors, so the result is unknown; see storage status, and try again";

/// A check or a repair that is under way on this node. It ends when its `Rc` is dropped.
pub(crate) struct FsckTicket {
    /// The volume's name in the storage subsystem.
    pub volume: String,
    pub mode: FsckMode,
    /// The name of the temporary clone that a check reads.
    pub clone: VolumeName,
    pub user: Option<UserId>,
}

#[derive(Default)]
pub(crate) struct FsckTable(Vec<Weak<FsckTicket>>);

impl FsckTable {
    pub(crate) fn admit(&mut self, ticket: FsckTicket) -> Result<Rc<FsckTicket>, Failure> {
        self.0.retain(|it| it.strong_count() > 0);
        if self.running().any(|it| it.volume == ticket.volume) {
            return Err(format!("{} is being checked or repaired already", ticket.volume).into());
        }
        let users = || self.running().map(|it| it.user);
        let has_share = ticket.user.is_none() || has_share_left(FSCKS_MAX, users(), &ticket.user);
        if self.0.len() == FSCKS_MAX || !has_share {
            return Err("too many checks and repairs are running; try again later".into());
        }

        let ticket = Rc::new(ticket);
        self.0.push(Rc::downgrade(&ticket));
        Ok(ticket)
    }

    fn running(&self) -> impl Iterator<Item = Rc<FsckTicket>> {
        self.0.iter().filter_map(Weak::upgrade)
    }

    pub(crate) fn is_repairing(&self, volume: &str) -> bool {
        self.running()
            .any(|it| it.mode == FsckMode::Repair && it.volume == volume)
    }

    pub(crate) fn has_clone(&self, name: &str) -> bool {
        self.running().any(|it| it.clone.as_str() == name)
    }
}

/// Fails while this node repairs the volume.
pub(super) fn check_not_repairing(cx: &KernelContext, volume: &str) -> Result<(), &'static str> {
    if cx.get::<Containers>().fscks.is_repairing(volume) {
        return Err("it is being repaired; try again when storage repair has ended");
    }
    Ok(())
}

/// A sandbox for one run of `e2fsck`. Dropping it kills the sandbox.
pub(crate) struct FsckSandbox {
    init: Init,
}

impl FsckSandbox {
    pub(crate) async fn boot(cx: &mut TaskContext, volume_bytes: u64) -> Result<Self, Failure> {
        cx.with(|cx, _| cx.machine.check_virtualization())?;
        let table_bytes = (volume_bytes / VOLUME_BYTES_PER_MEMORY_BYTE) as usize;
        let limits = SandboxLimits::of_init(INIT_MEMORY_BYTES + table_bytes);
        let init = cx.with(|cx, _| Init::new(cx, "e2fsck", limits));
        init.boot(cx).await?;
        Ok(Self { init })
    }

    /// Attaches the volume `disk`, and runs `e2fsck` on it. This may take any time, as long as the sandbox answers.
    pub(crate) async fn run(
        self,
        cx: &mut TaskContext,
        disk: &str,
        mode: FsckMode,
        output: &mut OutputSummary,
        on_progress: &dyn Fn(FsckProgress),
    ) -> Result<FsckVerdict, Failure> {
        let sandbox = &self.init.sandbox;
        let slot = sandbox.attach_disk(cx, disk).await?;
        let stream = self.init.request(&HostRequest::Fsck { slot, mode });
        cx.with(|cx, _| cx.request_tick());

        let exit_code = loop {
            // Each wait has a timeout of its own, and ends with the next event that is not output.
            let next = self.init.wait(cx, || {
                loop {
                    match next_event(&stream)? {
                        Some(Event::Output(bytes)) => output.push(&bytes),
                        event => return Ok(event),
                    }
                }
            });
            match next.await? {
                Event::FsckProgress(progress) => on_progress(progress),
                Event::Exited(code) => break code,
                _ => return Err(PROTOCOL_ERROR.into()),
            }
            cx.yield_now().await;
        };

        if cx.with(|cx, _| sandbox.has_disk_failed(cx, slot)) {
            return Err(IO_ERRORS.into());
        }
        let verdict = FsckVerdict::of(mode, exit_code);
        if mode == FsckMode::Repair && verdict != FsckVerdict::Damaged {
            cx.with(|cx, _| sandbox.clear_damage(cx, slot));
        }
        Ok(verdict)
    }
}
