//! Connects the screen and its keyboard to this machine's ports and memory.

use super::description::FirmwareScreen;
use super::devices::route_line;
use super::notes::{MissingDevices, note_missing};
use super::{control, progress};
use core::fmt::{self, Write};
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};
use rayos_base::console::{Console, ConsoleView};
use rayos_base::fixed::Queue;
use rayos_base::input::{InputEvent, Keymap};
use rayos_base::late::LateInit;
use rayos_base::metric::Usage;
use rayos_base::sync::IrqLock;
use rayos_console::limits::KEYBOARD_SCANCODES_MAX;
use rayos_console::ps2::{Ps2Controller, Ps2Ports};
use rayos_console::screen::{EarlyScreen, Framebuffer, ScreenConsole, TextConsole};
use rayos_drivers::acpi::{Acpi, IrqOverride};
use rayos_platform::arch::port;
use rayos_platform::memory;
use spin::Mutex;

const KEYBOARD_IRQ: u8 = 1;
const DATA: u16 = 0x60;
const STATUS: u16 = 0x64;
const OUTPUT_FULL: u8 = 1 << 0;
const INPUT_FULL: u8 = 1 << 1;
/// The maximum number of character cells painted per tick. Painting them takes a few milliseconds at most.
const PAINT_BUDGET: usize = 400;

/// The screen console. Only the control loop and the panic report lock it.
static CONSOLE: Mutex<LateInit<ScreenConsole>> = Mutex::new(LateInit::new());
/// Stands in for the console until `start`, and for a panic that interrupts it.
static EARLY: Mutex<LateInit<EarlyScreen>> = Mutex::new(LateInit::new());
static SCANCODES: IrqLock<Queue<u8, KEYBOARD_SCANCODES_MAX>> = IrqLock::new(Queue::new());
/// The interrupt of a PS/2 controller that is still to be probed.
static UNPROBED_KEYBOARD: Mutex<Option<IrqOverride>> = Mutex::new(None);
static HAS_I8042: AtomicBool = AtomicBool::new(false);

/// Lets boot messages and panics reach the screen, through the boot loader's mapping.
pub(super) fn start_early(display: FirmwareScreen, memory: &'static mut [u8]) {
    // `start` reports what is wrong with a frame buffer.
    if let Ok(framebuffer) = Framebuffer::new(display.geometry, memory) {
        EARLY.lock().set(EarlyScreen::new(framebuffer));
    }
}

/// Moves the early screen to the kernel's own page tables.
pub(super) fn remap_early(display: Option<FirmwareScreen>) {
    EARLY.lock().take();
    if let Some(Ok(framebuffer)) = display.map(map_framebuffer) {
        EARLY.lock().set(EarlyScreen::new(framebuffer));
    }
}

/// Maps the frame buffer for a screen that starts empty.
fn map_framebuffer(display: FirmwareScreen) -> Result<Framebuffer, &'static str> {
    progress::replay_on_screen();
    memory::map_framebuffer(display.physical, display.bytes)
        .map_err(|_| "its memory cannot be mapped")
        .and_then(|memory| Framebuffer::new(display.geometry, memory).map_err(|it| it.reason()))
}

/// Shows a boot message at once.
pub(super) fn print(text: fmt::Arguments<'_>) {
    if let Some(console) = CONSOLE.lock().as_mut() {
        console.text.write(alloc::fmt::format(text).as_bytes());
        console.draw(usize::MAX);
    } else if let Some(early) = EARLY.lock().as_mut() {
        // The writer never fails.
        let _ = early.write_fmt(text);
    }
}

/// Sets up the screen console; returns width, height and bytes per pixel.
pub(crate) fn start(
    display: Option<FirmwareScreen>,
    keymap: Keymap,
    acpi: &Acpi,
    missing: &mut MissingDevices,
) -> Option<(usize, usize, usize)> {
    let Some(display) = display else {
        note_missing(missing, "screen", "no frame buffer; use the serial line");
        return None;
    };
    let framebuffer = map_framebuffer(display)
        .map_err(|reason| note_missing(missing, "screen", reason))
        .ok()?;
    CONSOLE.lock().set(ScreenConsole::new(framebuffer, keymap));

    if acpi.lacks_i8042 {
        let reason =
            "the firmware lists no PS/2 controller; use a USB keyboard or the serial console";
        note_missing(missing, "keyboard", reason);
    } else {
        *UNPROBED_KEYBOARD.lock() = Some(acpi.route_of_irq(KEYBOARD_IRQ));
    }

    let shape = display.geometry;
    Some((shape.width, shape.height, shape.bytes_per_pixel))
}

/// Probes and starts the screen's PS/2 keyboard. Later calls do nothing.
pub(super) fn start_keyboard(missing: &mut MissingDevices) {
    let Some(line) = UNPROBED_KEYBOARD.lock().take() else {
        return;
    };
    let started = match Ps2Controller::new(I8042).start() {
        Ok(started) => started,
        Err(error) => return note_missing(missing, "keyboard", error.reason()),
    };

    HAS_I8042.store(true, Relaxed);
    ScreenHandle::with(|console| console.set_scancode_set(started.scancodes));
    if !started.has_keyboard {
        note_missing(missing, "keyboard", "no PS/2 keyboard found; plug one in");
    }
    if let Err(reason) = route_line(line, "keyboard", on_interrupt) {
        note_missing(missing, "keyboard interrupt", reason);
    }
}

/// The I/O ports of the i8042 keyboard controller.
struct I8042;

impl Ps2Ports for I8042 {
    fn read_data(&mut self) -> u8 {
        port::read_u8(DATA)
    }

    fn write_data(&mut self, byte: u8) {
        port::write_u8(DATA, byte);
    }

    fn read_status(&mut self) -> u8 {
        port::read_u8(STATUS)
    }

    fn write_command(&mut self, byte: u8) {
        port::write_u8(STATUS, byte);
    }
}

fn on_interrupt(_: usize) {
    let has_codes = SCANCODES.with(|codes| {
        while codes.free_space() > 0 && port::read_u8(STATUS) & OUTPUT_FULL != 0 {
            codes.push_partial(&[port::read_u8(DATA)]);
        }
        !codes.is_empty()
    });
    if has_codes {
        control::wake();
    }
}

/// Processes keyboard input and paints pending changes; true if more remain to be painted.
pub(crate) fn poll() -> bool {
    let mut console = CONSOLE.lock();
    let Some(console) = console.as_mut() else {
        return false;
    };
    while let Some(code) = SCANCODES.with(Queue::pop) {
        console.text.feed_scancode(code);
    }
    let can_take = HAS_I8042.load(Relaxed) && port::read_u8(STATUS) & INPUT_FULL == 0;
    if can_take && let Some(command) = console.text.take_keyboard_command() {
        port::write_u8(DATA, command);
    }
    console.draw(PAINT_BUDGET) > 0
}

/// Runs `body` with the console's panic writer, if there is a screen.
pub(super) fn with_panic_writer(body: &mut dyn FnMut(&mut dyn Write)) {
    if let Some(mut console) = CONSOLE.try_lock()
        && let Some(console) = console.as_mut()
    {
        body(&mut console.panic_writer());
    } else if let Some(mut early) = EARLY.try_lock()
        && let Some(early) = early.as_mut()
    {
        early.rewind();
        body(early);
    }
}

pub(crate) fn usage() -> Usage {
    let waiting = SCANCODES.with(|codes| codes.len()) as u64;
    usage!(KEYBOARD_SCANCODES_MAX, used: waiting)
}

/// The screen as a kernel console.
pub(crate) struct ScreenHandle;

impl ScreenHandle {
    /// Handles a key event with a Linux key code.
    pub(crate) fn on_key(&mut self, event: &InputEvent) {
        Self::with(|console| console.feed_key(event));
    }

    fn with<R: Default>(body: impl FnOnce(&mut TextConsole) -> R) -> R {
        let mut screen = CONSOLE.lock();
        screen
            .as_mut()
            .map_or_else(R::default, |it| body(&mut it.text))
    }
}

impl Console for ScreenHandle {
    fn name(&self) -> &'static str {
        "screen"
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        Self::with(|console| console.read(buffer))
    }

    fn write_space(&self) -> usize {
        Self::with(|console| console.write_space())
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        Self::with(|console| console.write(bytes))
    }

    fn columns(&self) -> Option<u16> {
        Self::with(|console| console.columns())
    }

    fn rows(&self) -> Option<u16> {
        Self::with(|console| console.rows())
    }

    fn view(&self) -> ConsoleView {
        Self::with(|console| console.view())
    }
}
