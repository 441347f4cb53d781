//! Gives a command exclusive use of a VM across ticks.
//!
//! Invariant: a VM has at most one claim, and resumes when the claim is dropped, including on Ctrl-C.

use super::Guests;
use super::guest::OFF;
use super::machine::VmBoard;
use super::running::{ClaimMode, RunningVm};
use super::settings::VmSettings;
use super::volumes::{VolumeChunk, VolumeTransfer};
use crate::subsystem::{KernelContext, TaskContext};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::Cell;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::oneshot::channel;
use rayos_base::time::Duration;
use rayos_volumes::VolumeChange;

/// Long enough to move gigabytes to a slow disk or over a slow network.
pub const COPY_TIMEOUT: Duration = Duration::from_secs(3600);
/// Poll interval for events that trigger a tick anyway.
pub const SLOW_POLL: Duration = Duration::from_millis(20);

pub struct VmClaim {
    mode: Rc<Cell<ClaimMode>>,
    pub settings: VmSettings,
    pub digest: Digest,
}

impl VmClaim {
    pub fn new(cx: &mut KernelContext, name: &str) -> Result<Self, Failure> {
        let guest = cx.get_mut::<Guests>().find(name)?;
        let running = guest.running_mut()?;
        if running.claim.strong_count() > 0 || running.has_migrated {
            return Err("another command works on the machine; try again".into());
        }
        let mode = Rc::new(Cell::new(ClaimMode::Live));
        running.claim = Rc::downgrade(&mode);
        Ok(Self {
            mode,
            settings: guest.settings.clone(),
            digest: guest.digest.unwrap_or_default(),
        })
    }

    /// The claimed instance. Fails if the VM has stopped, even if it was restarted since.
    pub fn running<'a>(&self, guests: &'a mut Guests) -> Result<&'a mut RunningVm, &'static str> {
        let running = guests.find(&self.settings.name)?.running_mut()?;
        (running.claim.as_ptr() == Rc::as_ptr(&self.mode))
            .then_some(running)
            .ok_or(OFF)
    }

    /// Runs `work` with the VM locked.
    pub async fn with<R>(
        &self,
        cx: &mut TaskContext,
        mut work: impl FnMut(&mut RunningVm, &mut VmBoard, &mut KernelContext) -> R,
    ) -> Result<R, Failure> {
        retry(cx, SLOW_POLL, |guests, kernel| {
            let running = self.running(guests)?;
            let machine = running.machine.clone();
            Ok(machine
                .try_lock()
                .map(|mut board| work(running, &mut board, kernel)))
        })
        .await
    }

    /// Suspends the VM and returns its serialised state, excluding memory.
    pub async fn suspend(&self, cx: &mut TaskContext) -> Result<Vec<u8>, Failure> {
        self.mode.set(ClaimMode::Suspended);
        retry(cx, SLOW_POLL, |guests, _| {
            Ok(self.running(guests)?.is_quiescent().then_some(()))
        })
        .await?;
        let saved = self.with(cx, |running, board, _| board.save(running.processors()?));
        Ok(saved.await?.ok_or(OFF)?)
    }
}

pub async fn next_tick(cx: &mut TaskContext, within: Duration) -> Result<(), Failure> {
    let (sender, receiver) = channel();
    with_guests(cx, |guests, kernel| {
        guests.waiting.push((kernel.now() + within, sender))
    });
    Ok(receiver.await?)
}

pub fn with_guests<R>(
    cx: &mut TaskContext,
    work: impl FnOnce(&mut Guests, &mut KernelContext) -> R,
) -> R {
    cx.with(|kernel, _| kernel.with(work))
}

/// Calls `attempt` on every tick, and at least once per `interval`, until it returns a result.
pub async fn retry<R>(
    cx: &mut TaskContext,
    interval: Duration,
    mut attempt: impl FnMut(&mut Guests, &mut KernelContext) -> Result<Option<R>, Failure>,
) -> Result<R, Failure> {
    loop {
        if let Some(result) = with_guests(cx, &mut attempt)? {
            return Ok(result);
        }
        next_tick(cx, interval).await?;
    }
}

/// Reads, writes or flushes a volume. For a write, `data` must cover the whole transfer.
pub async fn transfer(
    cx: &mut TaskContext,
    transfer: VolumeTransfer,
    data: &[u8],
) -> Result<VolumeChunk, Failure> {
    let submitted = retry(cx, SLOW_POLL, |Guests { volume_client, .. }, kernel| {
        Ok(volume_client.has_capacity(kernel).then(|| {
            volume_client.submit(kernel, transfer, |into| {
                into.copy_from_slice(&data[..into.len()])
            })
        }))
    });
    Ok(submitted.await?.await??)
}

pub async fn change_volumes(cx: &mut TaskContext, change: VolumeChange) -> Result<(), Failure> {
    Ok(with_guests(cx, |guests, kernel| {
        guests.volume_client.change(kernel, change)
    })
    .await??)
}
