//! A scanout: its picture, command queue and setup state machine.

use super::command::{COMMAND_BYTES_MAX, GpuCommand, GpuResponse, RESPONSE_BYTES_MAX, Size};
use crate::limits::{GPU_COMMANDS_MAX, GPU_DISPLAY_BYTES_MAX};
use crate::virtio::queue::{DmaRegion, Virtqueue};
use crate::virtio::transport::{self, ProtocolError, StartError, Transport, invalid};
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_console::screen::framebuffer::Rectangle;
use rayos_console::screen::{
    Framebuffer, FramebufferGeometry, PANEL_ROWS, Painter, Panel, PixelFormat, TextConsole,
};
use rayos_platform::memory::{SharedMemory, allocate_buffer, release_buffer};

/// The size of a slot, which holds a command followed by its response.
const SLOT_BYTES: usize = 512;
const RESPONSE_AT: usize = 64;
const _: () = assert!(COMMAND_BYTES_MAX <= RESPONSE_AT);
const _: () = assert!(RESPONSE_AT + RESPONSE_BYTES_MAX <= SLOT_BYTES);

const EVENTS_AT: usize = 0;
const CLEAR_AT: usize = 4;
const SCANOUTS_AT: usize = 8;
const CONFIG_BYTES: usize = 12;
const EVENT_DISPLAY: u32 = 1;
const SCANOUTS_MAX: u32 = 16;

const PIXEL_BYTES: usize = 4;

/// The next step once no command is pending.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScanoutStep {
    /// Query the size of the display.
    QuerySize,
    /// The display has this size.
    Fit(Size),
    /// The old picture is detached; create one of this size.
    Replace(Size),
    Attach,
    Show,
    /// Everything is set up; show changes.
    Shown,
    /// The device has too little memory for the picture; try a smaller one.
    Shrink,
    /// The display is off; an existing picture is kept.
    Off,
    /// There is no picture. Wait until the display changes.
    Blank,
}

pub(crate) struct Scanout {
    transport: Box<dyn Transport>,
    pub queue: Virtqueue,
    memory: SharedMemory,
    /// Pending commands by queue token.
    pending: [Option<GpuCommand>; GPU_COMMANDS_MAX],
    pub step: ScanoutStep,
    /// Whether the size of the display may have changed.
    is_size_stale: bool,
    resources: u32,
    pub is_stopped: bool,
}

/// Checks that the device has a valid number of scanouts.
pub(crate) fn check_config(transport: &mut dyn Transport) -> Result<(), ProtocolError> {
    if transport.config_bytes() < CONFIG_BYTES {
        return invalid("configuration length", transport.config_bytes() as u64);
    }
    match transport.config_u32(SCANOUTS_AT) {
        1..=SCANOUTS_MAX => Ok(()),
        count => invalid("number of scan-outs", count),
    }
}

impl Scanout {
    /// Starts the device. Its queue must already be set up.
    pub(crate) fn new(
        mut transport: Box<dyn Transport>,
        queue: Virtqueue,
    ) -> Result<Self, StartError> {
        let memory = SharedMemory::allocate(GPU_COMMANDS_MAX * SLOT_BYTES)?;
        transport::set_driver_ok(transport.as_mut());
        Ok(Self {
            transport,
            queue,
            memory,
            pending: [None; GPU_COMMANDS_MAX],
            step: ScanoutStep::QuerySize,
            is_size_stale: false,
            resources: 0,
            is_stopped: false,
        })
    }

    /// Whether commands can be sent now.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_stopped && self.pending.iter().all(Option::is_none)
    }

    /// Allocates a new resource ID.
    pub(crate) const fn next_resource(&mut self) -> u32 {
        self.resources = self.resources.wrapping_add(1);
        self.resources
    }

    pub(crate) fn take_step(&mut self) -> ScanoutStep {
        if self.is_size_stale && matches!(self.step, ScanoutStep::Shown | ScanoutStep::Blank) {
            self.is_size_stale = false;
            self.step = ScanoutStep::QuerySize;
        }
        self.step
    }

    /// Sends commands; the response to the last one decides on the next step.
    pub(crate) fn send(&mut self, commands: &[GpuCommand]) {
        for command in commands {
            let Some(index) = self.pending.iter().position(Option::is_none) else {
                return;
            };
            let mut bytes = [0; COMMAND_BYTES_MAX];
            let length = command.emit(&mut bytes);
            let at = index * SLOT_BYTES;
            self.memory.write_bytes(at, &bytes[..length]);
            // An old response must not be read as a new one.
            self.memory
                .write_bytes(at + RESPONSE_AT, &[0; RESPONSE_BYTES_MAX]);
            let region = |offset, bytes| DmaRegion::of(&self.memory, at + offset, bytes);
            let response = region(RESPONSE_AT, command.response_bytes());
            let readable = region(0, length);
            // The queue has two entries for each slot, so the command fits.
            let added = self.queue.add(&[readable], &[response], index as u32);
            self.pending[index] = added.is_ok().then_some(*command);
        }
        self.queue.flush(self.transport.as_mut());
    }

    pub(crate) fn send_and_then(&mut self, commands: &[GpuCommand], step: ScanoutStep) {
        self.step = step;
        self.send(commands);
    }

    /// Handles the responses that have arrived.
    pub(crate) fn poll(&mut self) -> Result<(), ProtocolError> {
        while let Some(used) = self.queue.pop_or_arm()? {
            let index = used.token as usize;
            let command = invariant!(some self.pending[index].take(), "a token without a command");
            let mut bytes = [0; RESPONSE_BYTES_MAX];
            let length = (used.bytes as usize).min(RESPONSE_BYTES_MAX);
            let bytes = &mut bytes[..length];
            self.memory
                .read_bytes(index * SLOT_BYTES + RESPONSE_AT, bytes);
            self.on_response(command, command.parse_response(bytes)?);
        }
        Ok(())
    }

    fn on_response(&mut self, command: GpuCommand, response: GpuResponse) {
        self.step = match (command, response) {
            (_, GpuResponse::Display(Some(size))) => ScanoutStep::Fit(size),
            (_, GpuResponse::Display(None)) => ScanoutStep::Off,
            (_, GpuResponse::NoMemory) => ScanoutStep::Shrink,
            (GpuCommand::Attach { .. }, GpuResponse::Done) => ScanoutStep::Show,
            (GpuCommand::Scanout { .. }, GpuResponse::Done) => ScanoutStep::Shown,
            _ => self.step,
        };
    }

    pub(crate) fn on_config_changed(&mut self) {
        if self.transport.config_u32(EVENTS_AT) & EVENT_DISPLAY != 0 {
            self.transport.write_config_u32(CLEAR_AT, EVENT_DISPLAY);
            self.is_size_stale = true;
        }
    }
}

pub(crate) struct Picture {
    /// The size that the display asked for.
    pub wanted: Size,
    /// The actual size.
    pub size: Size,
    pub resource: u32,
    address: u64,
    pub painter: Painter<PictureMemory>,
    pub panel: Panel,
}

pub(crate) struct PictureMemory(Buffer);

impl AsMut<[u8]> for PictureMemory {
    fn as_mut(&mut self) -> &mut [u8] {
        self.0.bytes_mut()
    }
}

impl Picture {
    /// Creates a picture. Returns `None` if there is not enough memory or if no text would fit.
    pub(crate) fn new(wanted: Size, size: Size, resource: u32) -> Option<Self> {
        if size.bytes() > GPU_DISPLAY_BYTES_MAX as u64 {
            return None;
        }
        let memory = allocate_buffer(size.bytes() as usize).ok()?;
        let address = memory.device_address();
        let geometry = FramebufferGeometry {
            width: size.width as usize,
            height: size.height as usize,
            stride: size.width as usize,
            bytes_per_pixel: PIXEL_BYTES,
            format: PixelFormat::Bgr,
        };
        let framebuffer = Framebuffer::try_new(geometry, PictureMemory(memory));
        let framebuffer = framebuffer.map_err(|(_, it)| free_memory(it)).ok()?;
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

    pub(crate) const fn attach(&self) -> GpuCommand {
        GpuCommand::Attach {
            resource: self.resource,
            address: self.address,
            bytes: self.size.bytes() as u32,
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

    /// Forces a repaint of the panel and the text.
    pub(crate) fn invalidate(&mut self, text: &mut TextConsole) {
        self.painter.invalidate(text.terminal_mut());
        self.panel = Panel::new(&mut self.painter);
    }
}

fn free_memory(memory: PictureMemory) {
    let result = release_buffer(memory.0);
    invariant!(
        result.is_ok(),
        "a GPU resource's backing memory has changed"
    );
}
