//! Shows a VM's screen on the node's display, and forwards keys to it.

use super::guest::Guest;
use super::running::RunningVm;
use crate::subsystem::KernelContext;
use crate::workloads::name::Name;
use core::ops::Range;
use rayos_base::display::{Display, SWITCH_KEY};
use rayos_base::time::{Duration, Instant};
use rayos_vmm::devices::gpu::PIXEL_BYTES;

/// The number of screen lines that are painted in one batch.
const BATCH_LINES: usize = 64;
const BATCH_DELAY: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct VmScreen {
    shown: Option<Name>,
    /// The size that the display had when the VM took it over.
    size: (usize, usize),
    unpainted: Range<u16>,
    pub due: Option<Instant>,
}

impl VmScreen {
    /// Shows the screen of `guest` on the display. If `guest` is `None`, gives the display back to the node's shell.
    pub(super) fn show(&mut self, display: &mut dyn Display, guest: Option<&Guest>) {
        display.lend(guest.is_some());
        let (_, height) = guest
            .and_then(|it| it.settings.spec.display)
            .unwrap_or_default();
        *self = Self {
            shown: guest.map(|it| it.settings.name.clone()),
            size: (display.view().width, display.view().height),
            unpainted: 0..height,
            due: guest.map(|_| Instant::ZERO),
        };
    }

    fn index(&self, guests: &[Guest]) -> Option<usize> {
        let shown = self.shown.as_ref()?;
        guests
            .iter()
            .position(|it| it.settings.name == *shown && has_screen(it))
    }

    pub(super) fn step(&mut self, cx: &mut KernelContext, guests: &mut [Guest]) {
        if guests.is_empty() && self.shown.is_none() {
            return;
        }

        while let Some(display) = cx.machine.display()
            && let Some(key) = display.take_key()
        {
            let index = self.index(guests);
            if key.code == SWITCH_KEY && key.value == 1 {
                let first = index.map_or(0, |it| it + 1);
                let next = guests[first..].iter().find(|it| has_screen(it));
                self.show(display, next);
            } else if key.code != SWITCH_KEY
                && let Some(index) = index
                && let Ok(running) = guests[index].running_mut()
            {
                running.keys.add(cx, &mut running.account, key);
            }
        }

        let now = cx.now();
        if self.due.is_some_and(|due| due <= now) {
            self.due = None;
        }
        if self.shown.is_none() {
            return;
        }
        let Some(display) = cx.machine.display() else {
            return;
        };

        let guest = self.index(guests).map(|index| &guests[index]);
        if guest.is_none() || self.size != (display.view().width, display.view().height) {
            self.show(display, guest);
        } else if self.due.is_none()
            && let Some(running) = guest.and_then(Guest::running)
        {
            let next_batch_in = self.paint(display, running);
            self.due = next_batch_in.map(|delay| cx.now() + delay);
        }
    }

    /// Copies up to `BATCH_LINES` changed lines of the VM's screen to the display, on which the screen is centred.
    /// Returns the delay until the next batch, or `None` if no line has changed or the VM's lock is taken.
    fn paint(&mut self, display: &mut dyn Display, running: &RunningVm) -> Option<Duration> {
        let mut board = running.machine.try_lock()?;
        if self.unpainted.is_empty() {
            self.unpainted = core::mem::take(&mut board.chipset.devices.gpu.dirty_lines);
            if self.unpainted.is_empty() {
                return None;
            }
        }
        let gpu = &board.chipset.devices.gpu;
        let (display_width, display_height) = self.size;
        let (width, height) = gpu.size;
        let left = display_width.saturating_sub(width.into()) / 2;
        let top = display_height.saturating_sub(height.into()) / 2;
        for line in self.unpainted.by_ref().take(BATCH_LINES) {
            let mut pixels = alloc::vec![0; usize::from(width) * PIXEL_BYTES];
            gpu.read_line(&board.memory, line, &mut pixels);
            display.show_pixels(left, top + usize::from(line), &pixels);
        }
        Some(BATCH_DELAY)
    }
}

fn has_screen(guest: &Guest) -> bool {
    guest.settings.spec.display.is_some() && guest.running().is_some()
}
