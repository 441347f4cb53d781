//! The picture of a scanout, in memory that the device reads.

use super::command::{GpuCommand, Size};
use crate::limits::GPU_DISPLAY_BYTES_MAX;
use rayos_base::buffer::Buffer;
use rayos_base::panel::PanelItems;
use rayos_console::screen::dirty::{DirtyRectangles, Rectangle};
use rayos_console::screen::{
    Framebuffer, Geometry, PANEL_ROWS, Painter, Panel, PixelFormat, TextConsole,
};
use rayos_platform::memory::{allocate_buffer, release_buffer};

const PIXEL_BYTES: usize = 4;

pub(crate) struct Picture {
    /// The size that the display asked for.
    wanted: Size,
    /// The actual size.
    size: Size,
    resource: u32,
    address: u64,
    pub painter: Painter<PictureMemory>,
    panel: Panel,
}

pub(crate) struct PictureMemory(Buffer);

impl AsMut<[u8]> for PictureMemory {
    fn as_mut(&mut self) -> &mut [u8] {
        self.0.bytes_mut()
    }
}

impl Picture {
    /// `None` if there is not enough memory, or no text would fit.
    pub(crate) fn new(wanted: Size, size: Size, resource: u32) -> Option<Self> {
        if size.bytes() > GPU_DISPLAY_BYTES_MAX as u64 {
            return None;
        }
        let memory = allocate_buffer(size.bytes() as usize).ok()?;
        let address = memory.device_address();
        let geometry = Geometry {
            width: size.width as usize,
            height: size.height as usize,
            stride: size.width as usize,
            bytes_per_pixel: PIXEL_BYTES,
            format: PixelFormat::Bgr,
        };
        let framebuffer = match Framebuffer::checked(geometry, PictureMemory(memory)) {
            Ok(framebuffer) => framebuffer,
            Err((_, memory)) => {
                free_memory(memory);
                return None;
            }
        };
        let mut painter = Painter::new(framebuffer, PANEL_ROWS);
        let panel = Panel::new(&mut painter);
        Some(Self {
            wanted,
            size,
            resource,
            address,
            painter,
            panel,
        })
    }

    /// Frees the memory; the device must not read it any more.
    pub(crate) fn release(self) {
        free_memory(self.painter.into_memory());
    }

    pub(crate) const fn wanted(&self) -> Size {
        self.wanted
    }

    pub(crate) const fn size(&self) -> Size {
        self.size
    }

    pub(crate) fn columns(&self) -> usize {
        self.painter.columns()
    }

    pub(crate) fn rows(&self) -> usize {
        self.painter.rows()
    }

    pub(crate) const fn create(&self) -> GpuCommand {
        GpuCommand::Create {
            resource: self.resource,
            size: self.size,
        }
    }

    pub(crate) const fn attach(&self) -> GpuCommand {
        GpuCommand::Attach {
            resource: self.resource,
            address: self.address,
            bytes: self.size.bytes() as u32,
        }
    }

    pub(crate) const fn scanout(&self) -> GpuCommand {
        GpuCommand::Scanout {
            resource: self.resource,
            size: self.size,
        }
    }

    pub(crate) const fn unref(&self) -> GpuCommand {
        GpuCommand::Unref {
            resource: self.resource,
        }
    }

    /// The commands that show a part of the picture.
    pub(crate) const fn show(&self, part: Rectangle) -> [GpuCommand; 2] {
        let resource = self.resource;
        let first = part.y * self.size.width as usize + part.x;
        let offset = (first * PIXEL_BYTES) as u64;
        [
            GpuCommand::Transfer {
                resource,
                part,
                offset,
            },
            GpuCommand::Flush { resource, part },
        ]
    }

    pub(crate) fn is_dirty(&self) -> bool {
        self.painter.is_dirty()
    }

    pub(crate) fn take_dirty(&mut self) -> DirtyRectangles {
        self.painter.take_dirty()
    }

    /// Forces a repaint of the panel and the text.
    pub(crate) fn invalidate(&mut self, text: &mut TextConsole) {
        self.painter.invalidate(text.terminal_mut());
        self.panel = Panel::new(&mut self.painter);
    }

    pub(crate) fn show_panel(&mut self, items: &PanelItems) {
        self.panel.show(items, &mut self.painter);
    }

    /// Paints up to `cells_max` cells of text; returns an upper bound on the remaining cells.
    pub(crate) fn paint(&mut self, text: &mut TextConsole, cells_max: usize) -> usize {
        self.painter.paint(text.terminal_mut(), cells_max)
    }
}

fn free_memory(memory: PictureMemory) {
    let result = release_buffer(memory.0);
    invariant!(
        result.is_ok(),
        "a picture's memory is not the one it was given"
    );
}
