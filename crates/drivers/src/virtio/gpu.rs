//! Virtio GPUs in 2D mode (virtio 1.2, 5.7), as a text console.
//!
//! The picture is in kernel memory, which is the backing store of one resource of the
//! device. Only the parts that were painted are transferred and flushed.
//!
//! Invariants: the picture's memory is freed only after the device has detached it or
//! cannot access memory any more; no command is sent while another is pending.

mod command;
mod scanout;
#[cfg(test)]
mod tests;

use super::queue::{QueueView, Virtqueue};
use super::transport;
use super::transport::{EVENT_INDEX, ProtocolError, StartError, Transport};
use crate::devices::driver::{DeviceEvent, Driver};
use crate::limits::{GPU_COMMANDS_MAX, VIRTIO_INPUT_EVENTS_MAX};
use alloc::boxed::Box;
use command::{GpuCommand, Size};
use rayos_base::console::Console;
use rayos_base::display::{Display, DisplayView, PanelItems, SWITCH_KEY};
use rayos_base::fixed::Queue as FixedQueue;
use rayos_base::input::{InputEvent, KeyboardLeds, Keymap};
use rayos_base::time::{Duration, Instant};
use rayos_console::screen::TextConsole;
use scanout::{Picture, Scanout, ScanoutStep};

pub(crate) const KIND: u16 = 16;

const CONTROL_QUEUE: u16 = 0;
/// The queue size: one entry for each command and one for its response.
const QUEUE_ENTRIES: u16 = 2 * GPU_COMMANDS_MAX as u16;
const NAME: &str = "display";
/// The shortest interval between updates.
const REFRESH_INTERVAL: Duration = Duration::from_millis(16);
/// The number of columns assumed until the size of the display is known.
const COLUMNS: usize = 80;
const ROWS: usize = 25;
/// The sizes to try if the display's preferred size needs too much memory or is too small for text.
const FALLBACK_SIZES: [Size; 2] = [
    Size {
        width: 1024,
        height: 768,
    },
    Size {
        width: 640,
        height: 480,
    },
];

pub(crate) struct GpuDriver {
    text: TextConsole,
    picture: Option<Picture>,
    scanout: Option<Scanout>,
    view: DisplayView,
    show_at: Instant,
    is_lent: bool,
    keys: FixedQueue<InputEvent, VIRTIO_INPUT_EVENTS_MAX>,
}

impl GpuDriver {
    pub(crate) fn new() -> Self {
        Self {
            text: TextConsole::new(NAME, COLUMNS, ROWS, Keymap::Us),
            picture: None,
            scanout: None,
            view: DisplayView::default(),
            show_at: Instant::ZERO,
            is_lent: false,
            keys: FixedQueue::new(),
        }
    }

    /// Runs the next step if no command is pending.
    fn advance(&mut self, now: Instant) {
        let Some(scanout) = self.scanout.as_mut().filter(|scanout| scanout.is_idle()) else {
            return;
        };
        match scanout.take_step() {
            ScanoutStep::QuerySize => scanout.send(&[GpuCommand::DisplayInfo]),
            ScanoutStep::Fit(size) => self.fit(size),
            ScanoutStep::Replace(size) => {
                self.release_picture();
                self.fit(size);
            }
            ScanoutStep::Attach => {
                if let Some(picture) = &self.picture {
                    scanout.send(&[picture.attach()]);
                }
            }
            ScanoutStep::Show => {
                if let Some(Picture { resource, size, .. }) = self.picture {
                    scanout.send(&[GpuCommand::Scanout { resource, size }]);
                }
            }
            ScanoutStep::Shrink => {
                if let Some(Picture { wanted, size, .. }) = self.picture {
                    self.release_picture();
                    self.make_picture(wanted, size.bytes());
                }
            }
            ScanoutStep::Off if self.picture.is_some() => scanout.step = ScanoutStep::Shown,
            ScanoutStep::Off | ScanoutStep::Blank => scanout.step = ScanoutStep::Blank,
            ScanoutStep::Shown => self.maybe_show(now),
        }
    }

    /// Creates a picture for the display's preferred size, unless the current picture was made for that size.
    fn fit(&mut self, wanted: Size) {
        let Some(scanout) = &mut self.scanout else {
            return;
        };
        match &self.picture {
            Some(picture) if picture.wanted == wanted => scanout.step = ScanoutStep::Shown,
            // The device must detach the old picture before its memory is reused.
            &Some(Picture { resource, .. }) => {
                let unref = GpuCommand::Unref { resource };
                scanout.send_and_then(&[unref], ScanoutStep::Replace(wanted))
            }
            None => self.make_picture(wanted, u64::MAX),
        }
    }

    /// Creates a picture that takes fewer than `below` bytes. Tries the size `wanted` first, then the fallback sizes.
    fn make_picture(&mut self, wanted: Size, below: u64) {
        let Some(scanout) = &mut self.scanout else {
            return;
        };
        let resource = scanout.next_resource();
        let sizes = [wanted].into_iter().chain(FALLBACK_SIZES);
        let mut fitting = sizes.filter(|size| size.bytes() < below);
        let Some(picture) = fitting.find_map(|size| Picture::new(wanted, size, resource)) else {
            scanout.step = ScanoutStep::Blank;
            return;
        };

        let size = picture.size;
        self.view.resizes += u64::from(self.view.width > 0);
        self.view.width = size.width as usize;
        self.view.height = size.height as usize;
        self.view.columns = picture.painter.columns();
        self.view.rows = picture.painter.rows();
        self.text.resize(self.view.columns, self.view.rows);
        let create = GpuCommand::Create { resource, size };
        scanout.send_and_then(&[create], ScanoutStep::Attach);
        self.picture = Some(picture);
    }

    fn release_picture(&mut self) {
        if let Some(picture) = self.picture.take() {
            picture.release();
        }
    }

    /// Transfers painted parts to the device and flushes them.
    fn maybe_show(&mut self, now: Instant) {
        let (Some(scanout), Some(picture)) = (&mut self.scanout, &mut self.picture) else {
            return;
        };
        if now < self.show_at || !picture.painter.is_dirty() {
            return;
        }
        self.show_at = now + REFRESH_INTERVAL;
        let parts = picture.painter.take_dirty();
        for part in parts.rectangles() {
            scanout.send(&picture.show(part));
            self.view.rectangles += 1;
            self.view.pixels += (part.width * part.height) as u64;
        }
    }
}

impl Driver for GpuDriver {
    fn name(&self) -> &'static str {
        "virtio-gpu"
    }

    fn label(&self) -> &'static str {
        NAME
    }

    fn attach(
        &mut self,
        mut transport: Box<dyn Transport>,
        now: Instant,
    ) -> Result<(), StartError> {
        let features = transport::negotiate(transport.as_mut(), EVENT_INDEX, &[])?;
        scanout::check_config(transport.as_mut())?;
        let queue = Virtqueue::start(transport.as_mut(), CONTROL_QUEUE, QUEUE_ENTRIES, features)?;
        if queue.size() < QUEUE_ENTRIES {
            return Err(StartError::Lacks("a queue of 8 entries"));
        }
        let scanout = Scanout::new(transport, queue)?;
        self.scanout = Some(scanout);
        self.advance(now);
        Ok(())
    }

    fn poll(&mut self, now: Instant, event: DeviceEvent) -> Result<(), ProtocolError> {
        let Some(scanout) = self.scanout.as_mut().filter(|it| !it.is_stopped) else {
            return Ok(());
        };
        if event.has_config_changed {
            scanout.on_config_changed();
        }
        scanout.poll()?;
        self.advance(now);
        Ok(())
    }

    fn next_deadline(&self) -> Option<Instant> {
        let scanout = self.scanout.as_ref()?;
        let is_waiting = scanout.is_idle() && scanout.step == ScanoutStep::Shown;
        let is_dirty = self.picture.as_ref()?.painter.is_dirty();
        (is_waiting && is_dirty).then_some(self.show_at)
    }

    fn stop(&mut self) {
        if let Some(scanout) = &mut self.scanout {
            scanout.is_stopped = true;
        }
    }

    fn reclaim(&mut self) {
        self.scanout = None;
        self.release_picture();
    }

    fn visit_queues(&self, visit: &mut dyn FnMut(&QueueView)) {
        if let Some(scanout) = &self.scanout {
            visit(&scanout.queue.view());
        }
    }

    fn display(&mut self) -> Option<&mut dyn Display> {
        let is_shown = self.scanout.is_some() && self.picture.is_some();
        is_shown.then_some(self)
    }
}

impl Display for GpuDriver {
    fn text(&mut self) -> &mut dyn Console {
        &mut self.text
    }

    fn set_keymap(&mut self, keymap: Keymap) {
        self.text.set_keymap(keymap);
    }

    fn on_key(&mut self, event: &InputEvent) {
        if self.is_lent || event.code == SWITCH_KEY {
            // The queue is full only if it has no reader.
            let _ = self.keys.push(*event);
        }
        // Forward key releases even while a VM has the display, so that no key stays stuck down.
        if !self.is_lent || event.value == 0 {
            self.text.feed_key(event);
        }
    }

    fn lend(&mut self, is_lent: bool) {
        self.is_lent = is_lent;
        match &mut self.picture {
            Some(picture) if is_lent => picture.painter.fill_black(),
            Some(picture) => picture.invalidate(&mut self.text),
            None => {}
        }
    }

    fn show_pixels(&mut self, x: usize, y: usize, pixels: &[u8]) {
        if let Some(picture) = self.picture.as_mut().filter(|_| self.is_lent) {
            picture.painter.paint_pixels(x, y, pixels);
        }
    }

    fn take_key(&mut self) -> Option<InputEvent> {
        self.keys.pop()
    }

    fn take_leds(&mut self) -> Option<KeyboardLeds> {
        self.text.take_leds()
    }

    fn show_panel(&mut self, items: &PanelItems) {
        if let Some(picture) = self.picture.as_mut().filter(|_| !self.is_lent) {
            picture.panel.show(items, &mut picture.painter);
        }
    }

    fn draw(&mut self, now: Instant, cells_max: usize) -> bool {
        let Some(picture) = &mut self.picture else {
            return false;
        };
        let has_more =
            !self.is_lent && picture.painter.paint(self.text.terminal_mut(), cells_max) > 0;
        self.advance(now);
        has_more
    }

    fn view(&self) -> DisplayView {
        self.view
    }
}
