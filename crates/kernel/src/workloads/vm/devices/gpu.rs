//! The guest's GPU: one screen, in 2D (virtio 1.2, 5.7).
//!
//! Pictures stay in the guest's memory, and the display is painted from there.
//!
//! Limits: `PICTURES_MAX` pictures of `RUNS_MAX` runs of memory each.

use super::account::{Account, Admitted, BATCH};
use super::{Kind, bytes_of, words_of};
use crate::handlers::Operation;
use crate::subsystem::Around;
use crate::workloads::vm::machine::Board;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

/// No events, one screen.
pub const CONFIGURATION: [u32; 3] = [0, 0, 1];
pub const PIXEL_BYTES: usize = 4;
pub const SIDE_MAX: u32 = 2048;
const PICTURES_MAX: usize = 8;
/// The largest picture in single pages.
const RUNS_MAX: usize = 4096;
const HEADER_WORDS: usize = 6;

const DISPLAY_INFO: u32 = 0x100;
const CREATE: u32 = 0x101;
const FORGET: u32 = 0x102;
const SHOW: u32 = 0x103;
const FLUSH: u32 = 0x104;
const TRANSFER: u32 = 0x105;
const ATTACH: u32 = 0x106;
const DETACH: u32 = 0x107;

const DONE: u32 = 0x1100;
const DISPLAYS: u32 = 0x1101;
const FAILED: u32 = 0x1200;
const NO_MEMORY: u32 = 0x1201;
const NO_PICTURE: u32 = 0x1203;
const INVALID: u32 = 0x1205;

#[derive(Serialize, Deserialize)]
struct Picture {
    size: (u16, u16),
    /// Where each run ends in the picture, its length, and its address.
    runs: Vec<(u32, u32, u32)>,
}

#[derive(Serialize, Deserialize)]
pub struct Gpu {
    pub size: (u16, u16),
    pictures: BTreeMap<u32, Picture>,
    /// The picture on the screen, and its pixel in the upper left corner.
    shown: (u32, u16, u16),
    /// Lines of the screen that the display does not have yet.
    pub changed: Range<u16>,
}

impl Gpu {
    pub const fn new(size: (u16, u16)) -> Self {
        Self {
            size,
            pictures: BTreeMap::new(),
            shown: (0, 0, 0),
            changed: 0..size.1,
        }
    }

    pub fn can_replace(&self, own: &Self) -> bool {
        self.size == own.size
            && self.pictures.len() <= PICTURES_MAX
            && self.pictures.values().all(|it| it.runs.len() <= RUNS_MAX)
    }

    /// Carries out a command; returns the kind of its answer.
    pub fn execute(&mut self, command: u32, words: &[u32]) -> Result<u32, u32> {
        match (command, words) {
            (DISPLAY_INFO, _) => return Ok(DISPLAYS),
            (CREATE, _) if self.pictures.len() >= PICTURES_MAX => return Err(NO_MEMORY),
            // Formats 1 and 2 are blue, green, red and one more byte.
            (
                CREATE,
                &[
                    id @ 1..=u32::MAX,
                    1 | 2,
                    width @ 1..=SIDE_MAX,
                    height @ 1..=SIDE_MAX,
                    ..,
                ],
            ) if !self.pictures.contains_key(&id) => {
                self.pictures.insert(
                    id,
                    Picture {
                        size: (width as u16, height as u16),
                        runs: Vec::new(),
                    },
                );
            }
            (FORGET, [id, ..]) => drop(self.pictures.remove(id).ok_or(NO_PICTURE)?),
            (SHOW, &[x @ 0..SIDE_MAX, y @ 0..SIDE_MAX, _, _, 0, id, ..]) => {
                (self.shown, self.changed) = ((id, x as u16, y as u16), 0..self.size.1);
            }
            (FLUSH, &[_, y, _, height, id, ..]) if id == self.shown.0 => {
                let line = |y: u32| {
                    y.saturating_sub(self.shown.2.into())
                        .min(self.size.1.into()) as u16
                };
                let (top, bottom) = (line(y), line(y.saturating_add(height)));
                self.changed = match self.changed.is_empty() {
                    true => top..bottom,
                    false => top.min(self.changed.start)..bottom.max(self.changed.end),
                };
            }
            (FLUSH | TRANSFER, _) => {}
            (ATTACH, [id, count, entries @ ..]) => {
                let entries = entries
                    .as_chunks()
                    .0
                    .get(..*count as usize)
                    .ok_or(INVALID)?;
                let mut end = 0_u32;
                let runs = entries.iter().map(|&[address, high, length, _]| {
                    end = end.checked_add(length).filter(|_| high == 0)?;
                    Some((end, length, address))
                });
                self.pictures.get_mut(id).ok_or(NO_PICTURE)?.runs =
                    runs.collect::<Option<_>>().ok_or(INVALID)?;
            }
            (DETACH, [id, ..]) => self.pictures.get_mut(id).ok_or(NO_PICTURE)?.runs.clear(),
            _ => return Err(INVALID),
        }
        Ok(DONE)
    }

    /// Reads a line of the screen, as far as there is a picture.
    pub fn read_line(&self, memory: &GuestMemory, line: u16, into: &mut [u8]) -> Option<()> {
        let picture = self.pictures.get(&self.shown.0)?;
        let [x, y, line, width] =
            [self.shown.1, self.shown.2, line, picture.size.0].map(usize::from);
        let start = ((y + line) * width + x) * PIXEL_BYTES;
        let end = start + into.len().min(width.checked_sub(x)? * PIXEL_BYTES);
        let mut at = start;
        while at < end {
            let index = picture.runs.partition_point(|run| run.0 as usize <= at);
            let (run_end, length, address) = *picture.runs.get(index)?;
            let left = (run_end as usize)
                .checked_sub(at)
                .filter(|left| *left > 0)?;
            let from = u64::from(address) + u64::from(length).checked_sub(left as u64)?;
            memory.read(from, &mut into[at - start..end.min(at + left) - start])?;
            at += left;
        }
        Some(())
    }
}

/// What each picture takes of the tenant's quota.
#[derive(Default)]
pub struct PictureQuota(BTreeMap<u32, Admitted>);

impl PictureQuota {
    pub fn serve(
        &mut self,
        around: &mut Around,
        account: &mut Account,
        Board { chips, memory, .. }: &mut Board,
    ) {
        const CONTROL: usize = 0;
        const CURSOR: usize = 1;
        /// Each of 16 screens has its place, its size, and whether it is on.
        const DISPLAYS_WORDS: usize = HEADER_WORDS + 16 * 6;
        let (transport, gpu) = (
            &mut chips.devices.transports[Kind::Gpu as usize],
            &mut chips.devices.gpu,
        );
        self.charge(around, account, gpu);
        for _ in 0..BATCH {
            if let Some(message) = transport.take(CURSOR, memory) {
                transport.answer(CURSOR, memory, message, &[]);
                continue;
            }
            let Some(message) = transport.take(CONTROL, memory) else {
                return;
            };
            let mut words: Vec<u32> =
                words_of(&message.read(memory, 0, 32 + 16 * RUNS_MAX)).collect();
            words.resize(words.len().max(HEADER_WORDS), 0);
            // The answer repeats the rest of the header, with its fence.
            words[0] = account
                .admit(around, Operation::GpuRender)
                .map_or(FAILED, |admitted| {
                    let (Ok(kind) | Err(kind)) = gpu.execute(words[0], &words[HEADER_WORDS..]);
                    account.release(around, admitted);
                    if self.charge(around, account, gpu) {
                        kind
                    } else {
                        NO_MEMORY
                    }
                });
            words.truncate(HEADER_WORDS);
            if words[0] == DISPLAYS {
                words.extend([0, 0, gpu.size.0.into(), gpu.size.1.into(), 1]);
                words.resize(DISPLAYS_WORDS, 0);
            }
            transport.answer(CONTROL, memory, message, &bytes_of(&words));
        }
        account.again_soon(around);
    }

    /// Follows the GPU's pictures, and removes those over the quota; says whether all fit.
    fn charge(&mut self, around: &mut Around, account: &mut Account, gpu: &mut Gpu) -> bool {
        for (_, admitted) in self
            .0
            .extract_if(.., |id, _| !gpu.pictures.contains_key(id))
        {
            account.release(around, admitted);
        }
        let count = gpu.pictures.len();
        gpu.pictures.retain(|id, Picture { size, .. }| {
            let bytes = u64::from(size.0) * u64::from(size.1) * PIXEL_BYTES as u64;
            self.0.contains_key(id)
                || account
                    .admit(around, Operation::GpuAllocate { bytes })
                    .map(|it| self.0.insert(*id, it))
                    .is_ok()
        });
        count == gpu.pictures.len()
    }

    pub fn release(&mut self, around: &mut Around, account: &Account) {
        core::mem::take(&mut self.0)
            .into_values()
            .for_each(|admitted| account.release(around, admitted));
    }
}
