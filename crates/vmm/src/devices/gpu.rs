//! The guest's GPU: one screen, in 2D (virtio 1.2, 5.7).
//!
//! Resources stay in guest memory, and the display is painted from there.
//!
//! Limits: `RESOURCES_MAX` resources, each backed by `RUNS_MAX` runs of memory.

use super::virtio::GuestTransport;
use super::{BATCH_CHAINS, bytes_of, words_of};
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::sorted::SortedMap;
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

/// The configuration space, which reports no events and one screen.
pub(crate) const CONFIGURATION: [u32; 3] = [0, 0, 1];
pub const PIXEL_BYTES: usize = 4;
pub const SIDE_PIXELS_MAX: u32 = 2048;
const RESOURCES_MAX: usize = 8;
/// The maximum number of contiguous memory ranges that back one resource. It is enough for the largest resource even if
/// each range is a single page.
const RUNS_MAX: usize = 4096;
const HEADER_WORDS: usize = 6;

const GET_DISPLAY_INFO: u32 = 0x100;
const RESOURCE_CREATE_2D: u32 = 0x101;
const RESOURCE_UNREF: u32 = 0x102;
const SET_SCANOUT: u32 = 0x103;
const FLUSH: u32 = 0x104;
const TRANSFER: u32 = 0x105;
const ATTACH_BACKING: u32 = 0x106;
const DETACH_BACKING: u32 = 0x107;

const OK_NODATA: u32 = 0x1100;
const OK_DISPLAY_INFO: u32 = 0x1101;
const ERR_UNSPEC: u32 = 0x1200;
const ERR_OUT_OF_MEMORY: u32 = 0x1201;
const ERR_INVALID_RESOURCE_ID: u32 = 0x1203;
const ERR_INVALID_PARAMETER: u32 = 0x1205;

#[derive(Serialize, Deserialize)]
struct Resource {
    size: (u16, u16),
    runs: Vec<BackingRun>,
}

/// A contiguous part of a resource's backing memory.
#[derive(Serialize, Deserialize)]
struct BackingRun {
    /// The end offset in the resource.
    end: u32,
    length: u32,
    address: u64,
}

/// The displayed resource, and the coordinates of the screen's top left pixel in it.
#[derive(Default, Serialize, Deserialize)]
struct Scanout {
    id: u32,
    x: u16,
    y: u16,
}

#[derive(Default, Serialize, Deserialize)]
pub struct GuestGpu {
    pub size: (u16, u16),
    resources: SortedMap<u32, Resource>,
    scanout: Scanout,
    /// Screen lines not yet copied to the display.
    pub dirty_lines: Range<u16>,
}

/// Limits what a guest may do with its GPU.
pub trait GpuQuota {
    /// Returns whether the next command may run.
    fn admit_command(&mut self) -> bool;

    /// Charges the tenant's quota for the GPU's current resources, and removes those that exceed the quota. Returns
    /// whether all resources fit.
    fn charge(&mut self, gpu: &mut GuestGpu) -> bool;
}

impl GuestGpu {
    pub const fn new(size: (u16, u16)) -> Self {
        Self {
            size,
            resources: SortedMap::new(),
            scanout: Scanout { id: 0, x: 0, y: 0 },
            dirty_lines: 0..size.1,
        }
    }

    pub fn can_replace(&self, own: &Self) -> bool {
        self.size == own.size
            && self.resources.len() <= RESOURCES_MAX
            && self.resources.values().all(|it| it.runs.len() <= RUNS_MAX)
    }

    /// Executes a command; returns the response type.
    pub fn execute(&mut self, command: u32, words: &[u32]) -> Result<u32, u32> {
        match (command, words) {
            (GET_DISPLAY_INFO, _) => return Ok(OK_DISPLAY_INFO),
            (RESOURCE_CREATE_2D, _) if self.resources.len() >= RESOURCES_MAX => {
                return Err(ERR_OUT_OF_MEMORY);
            }
            // Formats 1 and 2 are BGRA and BGRX.
            (
                RESOURCE_CREATE_2D,
                &[
                    id @ 1..=u32::MAX,
                    1 | 2,
                    width @ 1..=SIDE_PIXELS_MAX,
                    height @ 1..=SIDE_PIXELS_MAX,
                    ..,
                ],
            ) if !self.resources.contains_key(&id) => {
                self.resources.insert(
                    id,
                    Resource {
                        size: (width as u16, height as u16),
                        runs: Vec::new(),
                    },
                );
            }
            (RESOURCE_UNREF, [id, ..]) => {
                self.resources.remove(id).ok_or(ERR_INVALID_RESOURCE_ID)?;
            }
            (
                SET_SCANOUT,
                &[
                    x @ 0..SIDE_PIXELS_MAX,
                    y @ 0..SIDE_PIXELS_MAX,
                    _,
                    _,
                    0,
                    id,
                    ..,
                ],
            ) => {
                self.scanout = Scanout {
                    id,
                    x: x as u16,
                    y: y as u16,
                };
                self.dirty_lines = 0..self.size.1;
            }
            (FLUSH, &[_, y, _, height, id, ..]) if id == self.scanout.id => {
                let line = |y: u32| {
                    y.saturating_sub(self.scanout.y.into())
                        .min(self.size.1.into()) as u16
                };
                let top = line(y);
                let bottom = line(y.saturating_add(height));
                self.dirty_lines = if self.dirty_lines.is_empty() {
                    top..bottom
                } else {
                    top.min(self.dirty_lines.start)..bottom.max(self.dirty_lines.end)
                };
            }
            (FLUSH | TRANSFER, _) => {}
            (ATTACH_BACKING, [id, count, entries @ ..]) => {
                let (entries, _) = entries.as_chunks();
                let entries = entries
                    .get(..*count as usize)
                    .ok_or(ERR_INVALID_PARAMETER)?;

                let mut runs = Vec::with_capacity(entries.len());
                let mut end = 0_u32;
                for &[low, high, length, _] in entries {
                    end = end.checked_add(length).ok_or(ERR_INVALID_PARAMETER)?;
                    let address = u64::from(high) << 32 | u64::from(low);
                    runs.push(BackingRun {
                        end,
                        length,
                        address,
                    });
                }

                let resource = self.resources.get_mut(id).ok_or(ERR_INVALID_RESOURCE_ID)?;
                resource.runs = runs;
            }
            (DETACH_BACKING, [id, ..]) => {
                let resource = self.resources.get_mut(id).ok_or(ERR_INVALID_RESOURCE_ID)?;
                resource.runs.clear();
            }
            _ => return Err(ERR_INVALID_PARAMETER),
        }
        Ok(OK_NODATA)
    }

    /// Reads a screen line, clipped to the displayed resource.
    pub fn read_line(&self, memory: &GuestMemory, line: u16, into: &mut [u8]) -> Option<()> {
        let resource = self.resources.get(&self.scanout.id)?;
        let x = usize::from(self.scanout.x);
        let y = usize::from(self.scanout.y) + usize::from(line);
        let width = usize::from(resource.size.0);
        let start = (y * width + x) * PIXEL_BYTES;
        let end = start + into.len().min(width.checked_sub(x)? * PIXEL_BYTES);
        let mut at = start;
        while at < end {
            let index = resource.runs.partition_point(|run| run.end as usize <= at);
            let run = resource.runs.get(index)?;
            if run.end as usize <= at {
                return None;
            }
            let left = run.end as usize - at;
            let offset = u64::from(run.length).checked_sub(left as u64)?;
            let from = run.address.checked_add(offset)?;
            memory.read(from, &mut into[at - start..end.min(at + left) - start])?;
            at += left;
        }
        Some(())
    }

    /// Serves a batch of commands; returns whether there may be more.
    pub fn serve(
        &mut self,
        transport: &mut GuestTransport,
        memory: &mut GuestMemory,
        quota: &mut impl GpuQuota,
    ) -> bool {
        const CONTROL: usize = 0;
        const CURSOR: usize = 1;
        /// The size of the display info response: a header, and six words for each of 16 scanouts.
        const DISPLAYS_WORDS: usize = HEADER_WORDS + 16 * 6;

        quota.charge(self);
        for _ in 0..BATCH_CHAINS {
            if let Some(chain) = transport.pop_available(CURSOR, memory) {
                transport.complete(CURSOR, memory, chain, &[]);
                continue;
            }

            let Some(chain) = transport.pop_available(CONTROL, memory) else {
                return false;
            };
            let mut words: Vec<u32> =
                words_of(&chain.read(memory, 0, 32 + 16 * RUNS_MAX)).collect();
            words.resize(words.len().max(HEADER_WORDS), 0);

            // The response echoes the rest of the header, including the fence.
            words[0] = if quota.admit_command() {
                let (Ok(kind) | Err(kind)) = self.execute(words[0], &words[HEADER_WORDS..]);
                if quota.charge(self) {
                    kind
                } else {
                    ERR_OUT_OF_MEMORY
                }
            } else {
                ERR_UNSPEC
            };

            words.truncate(HEADER_WORDS);
            if words[0] == OK_DISPLAY_INFO {
                words.extend([0, 0, self.size.0.into(), self.size.1.into(), 1]);
                words.resize(DISPLAYS_WORDS, 0);
            }
            transport.complete(CONTROL, memory, chain, &bytes_of(&words));
        }
        true
    }

    pub fn has_resource(&self, id: u32) -> bool {
        self.resources.contains_key(&id)
    }

    /// Keeps the resources that `keep` accepts, given their ID and size in bytes. Returns whether it kept all.
    pub fn retain_resources(&mut self, mut keep: impl FnMut(u32, u64) -> bool) -> bool {
        let count = self.resources.len();
        self.resources.retain(|id, resource| {
            let (width, height) = resource.size;
            let bytes = u64::from(width) * u64::from(height) * PIXEL_BYTES as u64;
            keep(*id, bytes)
        });
        count == self.resources.len()
    }
}
