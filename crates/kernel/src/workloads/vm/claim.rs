//! Lets a command work on a machine over many ticks.
//!
//! Invariant: a machine has one claim at a time, and runs on when that is dropped, also after Ctrl-C.

use super::Guests;
use super::guest::OFF;
use super::machine::Board;
use super::running::{Grip, Running};
use super::settings::Settings;
use super::volumes::{Chunk, Transfer};
use crate::subsystem::{Around, Cx};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::Cell;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::oneshot::question;
use rayos_base::time::Duration;
use rayos_volumes::Change;

/// Gigabytes to a slow disk or over a slow network.
pub const LONG: Duration = Duration::from_secs(3600);
/// For waits whose end causes a tick anyway.
pub const RARELY: Duration = Duration::from_millis(20);

pub struct Claim {
    grip: Rc<Cell<Grip>>,
    pub settings: Settings,
    pub digest: Digest,
}

impl Claim {
    pub fn new(around: &mut Around, name: &str) -> Result<Self, Failure> {
        let guest = around.get_mut::<Guests>().find(name)?;
        let running = guest.running_mut()?;
        if running.claim.strong_count() > 0 || running.has_moved {
            return Err("another command works on the machine; try again".into());
        }
        let grip = Rc::new(Cell::new(Grip::Running));
        running.claim = Rc::downgrade(&grip);
        Ok(Self {
            grip,
            settings: guest.settings.clone(),
            digest: guest.digest.unwrap_or_default(),
        })
    }

    /// Fails if the machine has ended, even if it was started again.
    pub fn running<'a>(&self, guests: &'a mut Guests) -> Result<&'a mut Running, &'static str> {
        let running = guests.find(&self.settings.name)?.running_mut()?;
        (running.claim.as_ptr() == Rc::as_ptr(&self.grip))
            .then_some(running)
            .ok_or(OFF)
    }

    /// Works on the locked machine.
    pub async fn with<R>(
        &self,
        cx: &mut Cx,
        mut work: impl FnMut(&mut Running, &mut Board, &mut Around) -> R,
    ) -> Result<R, Failure> {
        retry(cx, RARELY, |guests, around| {
            let running = self.running(guests)?;
            let machine = running.machine.clone();
            Ok(machine
                .try_lock()
                .map(|mut board| work(running, &mut board, around)))
        })
        .await
    }

    /// Stops the machine; returns all of its state but its memory.
    pub async fn stop(&self, cx: &mut Cx) -> Result<Vec<u8>, Failure> {
        self.grip.set(Grip::Stopped);
        retry(cx, RARELY, |guests, _| {
            Ok(self.running(guests)?.is_quiet().then_some(()))
        })
        .await?;
        let saved = self.with(cx, |running, board, _| board.save(running.processors()?));
        Ok(saved.await?.ok_or(OFF)?)
    }
}

pub async fn next_tick(cx: &mut Cx, within: Duration) -> Result<(), Failure> {
    let (reply, answer) = question();
    with_guests(cx, |guests, around| {
        guests.waiting.push((around.now() + within, reply))
    });
    Ok(answer.await?)
}

pub fn with_guests<R>(cx: &mut Cx, work: impl FnOnce(&mut Guests, &mut Around) -> R) -> R {
    cx.with(|around, _| around.with(work))
}

/// Tries in every tick, and at least so often, until there is a result.
pub async fn retry<R>(
    cx: &mut Cx,
    every: Duration,
    mut attempt: impl FnMut(&mut Guests, &mut Around) -> Result<Option<R>, Failure>,
) -> Result<R, Failure> {
    loop {
        if let Some(result) = with_guests(cx, &mut attempt)? {
            return Ok(result);
        }
        next_tick(cx, every).await?;
    }
}

/// Reads, writes or flushes a volume; `data` is as long as the write.
pub async fn transfer(cx: &mut Cx, transfer: Transfer, data: &[u8]) -> Result<Chunk, Failure> {
    let asked = retry(cx, RARELY, |Guests { desk, .. }, around| {
        Ok(desk.has_room(around).then(|| {
            desk.ask(around, transfer, |into| {
                into.copy_from_slice(&data[..into.len()])
            })
        }))
    });
    Ok(asked.await?.await??)
}

pub async fn change_volumes(cx: &mut Cx, change: Change) -> Result<(), Failure> {
    Ok(with_guests(cx, |guests, around| guests.desk.change(around, change)).await??)
}
