//! The panic handler: prints diagnostics, then halts or reboots.
//!
//! The report goes to the serial line (between CAN and EOT, for programs) and to the
//! screen, and into memory where the next boot finds it. A shorter one goes into a firmware variable.
//! Nothing here allocates, waits for a lock or relies on what may be broken.

use crate::cmdline::{OnPanic, VERSION};
use crate::records::{CRASH_GUARD, LOG, TRACE};
use crate::sched::{self, ThreadId};
use core::fmt::{self, Write};
use core::panic::PanicInfo;
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::*};
use rayos_base::fixed::Ring;
use rayos_base::last_panic;
use rayos_base::limits::CORES_MAX;
use rayos_base::log::Level;
use rayos_base::machine::DebugAction;
use rayos_base::panic_variable::PanicVariable;
use rayos_base::symbols::{Location, Symbols};
use rayos_base::sync::IrqLock;
use rayos_base::time::{Duration, Instant};
use rayos_base::trace::TraceEventKind;
use rayos_drivers::{rtc, serial};
use rayos_platform::arch::machine_check::{self, BankErrors};
use rayos_platform::arch::traps::TrapFrame;
use rayos_platform::arch::vectors::{EXCEPTION_NAMES, PAGE_FAULT};
use rayos_platform::arch::{apic, backtrace, clock, core_local, cpu, nmi, vcpu};
use rayos_platform::memory::address_space::is_mapped;
use rayos_platform::memory::{self, crash_record, image};
use spin::Once;

/// The byte that marks the start of a panic report (ASCII CAN), for programs that read the serial line.
const CANCEL: &[u8] = &[0x18];
/// Marks the end of a report (ASCII EOT).
const END: &[u8] = &[0x04];
const TRACE_TAIL: usize = 16;
const LOG_TAIL: usize = 8;
const FRAMES_SHOWN_MAX: usize = 48;
const NONE: usize = usize::MAX;
/// How long a report stays on the screen. Halting instead would keep an update from being rolled back.
const PAUSE_SECONDS: u64 = 30;
/// The time after which the standby core reboots the machine.
const STANDBY_SECONDS: u64 = PAUSE_SECONDS + 60;

/// The core that writes the report.
static REPORTER: AtomicUsize = AtomicUsize::new(NONE);
/// The machine-check banks of each stopped core. A machine check may interrupt all cores, while only one of them can
/// read the bank with the cause.
static BANKS: [Once<BankErrors>; CORES_MAX] = [const { Once::new() }; _];
static HALTS: AtomicBool = AtomicBool::new(false);
static PAUSES: AtomicBool = AtomicBool::new(true);
/// Makes the next core that is stopped stand by: it reboots the machine if the firmware never returns to the reporter.
static NEEDS_STANDBY: AtomicBool = AtomicBool::new(false);
static UNKNOWN_NMIS: AtomicU64 = AtomicU64::new(0);
pub(crate) static PANIC_VARIABLE: IrqLock<Option<PanicVariable>> = IrqLock::new(None);
static HOOKS: Once<FailureHooks> = Once::new();

type WithScreen = fn(&mut dyn FnMut(&mut dyn Write));

/// The devices that a report needs besides the serial line.
pub(crate) struct FailureHooks {
    /// Calls its argument with a writer for the screen, if there is one.
    pub with_screen: WithScreen,
    /// Resets the machine, whose other cores have been stopped.
    pub reset: fn() -> !,
    /// Stops the chipset's watchdog and the calling core. The other cores have been stopped.
    pub halt: fn() -> !,
}

pub(crate) fn set_hooks(hooks: FailureHooks) {
    HOOKS.call_once(|| hooks);
}

/// Sets whether the machine halts or reboots after printing a panic report.
pub fn set_panic_action(end: OnPanic) {
    HALTS.store(end == OnPanic::Halt, Relaxed);
}

/// Makes later panics reboot at once, except on a real machine with a screen: its reset may clear the crash record.
pub fn end_boot(has_screen: bool) {
    PAUSES.store(has_screen && !cpu::has_hypervisor(), Relaxed);
}

fn pause(seconds: u64) {
    /// The clock may not be calibrated yet.
    const TYPICAL_HZ: u64 = 2_000_000_000;
    let hz = match clock::hz() {
        0 => TYPICAL_HZ,
        hz => hz,
    };
    let start = clock::ticks();
    while clock::ticks().wrapping_sub(start) < seconds * hz {}
}

fn reset() -> ! {
    match HOOKS.get() {
        Some(hooks) => (hooks.reset)(),
        None => cpu::triple_fault(),
    }
}

/// Where the failure occurred: the first frame, and the registers if they are known.
struct FaultContext<'a> {
    /// The address of the faulting instruction, if the stack frames do not include it.
    at: Option<u64>,
    frame: u64,
    registers: Option<&'a TrapFrame>,
}

impl<'a> FaultContext<'a> {
    fn of(frame: &'a TrapFrame) -> Self {
        Self {
            at: Some(frame.rip),
            frame: frame.rbp,
            registers: Some(frame),
        }
    }
}

/// Handles a panic. A panic in a job fails only that job; any other is reported and stops the kernel.
pub fn on_panic(info: &PanicInfo<'_>) -> ! {
    if sched::jobs::is_job_running() {
        let location = info.location().map_or("?", |location| location.file());
        let text = format_args!("a job has failed: {} ({location})", info.message());
        LOG.write(clock::now(), Level::Error, "jobs", text);
        sched::jobs::abort_current_job();
    }
    let fault = FaultContext {
        at: None,
        frame: backtrace::frame_pointer(),
        registers: None,
    };
    match info.location() {
        Some(location) => report_and_end(format_args!("{} ({location})", info.message()), &fault),
        None => report_and_end(format_args!("{}", info.message()), &fault),
    }
}

/// Reports a CPU exception that no self-test expected.
pub fn on_exception(frame: &TrapFrame) -> ! {
    let fault = FaultContext::of(frame);
    let core = core_local::index() as u8;
    TRACE.push(
        clock::now(),
        core,
        TraceEventKind::Exception,
        frame.vector,
        frame.rip,
    );

    let name = EXCEPTION_NAMES[frame.vector as usize % EXCEPTION_NAMES.len()];
    if frame.vector != PAGE_FAULT {
        report_and_end(
            format_args!("{name} at {:#x}, error code {:#x}", frame.rip, frame.error),
            &fault,
        );
    }

    let address = cpu::fault_address();
    let access = match (frame.error & 2 != 0, frame.error & 16 != 0) {
        (_, true) => "execution of",
        (true, _) => "write to",
        (false, _) => "read of",
    };
    let cause = if frame.error & 1 != 0 {
        "protection violation"
    } else {
        "not mapped"
    };
    let region = memory::classify_address(address);
    report_and_end(
        format_args!("{name}: {access} {address:#x}, {region}; {cause}"),
        &fault,
    )
}

/// Handles a non-maskable interrupt (NMI). If another core is writing a panic report, this core records where it was
/// interrupted and halts. Otherwise the NMI is a panic only if the chipset names an error.
pub fn on_nmi(frame: &TrapFrame) {
    let reporter = REPORTER.load(Acquire);
    if reporter == NONE {
        if let Some(error) = nmi::hardware_error() {
            let reason = format_args!("non-maskable interrupt: {error}");
            report_and_end(reason, &FaultContext::of(frame));
        }
        UNKNOWN_NMIS.fetch_add(1, Relaxed);
        return;
    }

    if reporter != core_local::index() {
        save_banks();
        let cells = core_local::current();
        cells.stopped_frame.store(frame.rbp, Relaxed);
        cells.stopped_at.store(frame.rip, Release);
        if NEEDS_STANDBY.swap(false, AcqRel) {
            vcpu::leave_vmx_operation();
            pause(STANDBY_SECONDS);
            reset();
        }
        cpu::halt_forever();
    }
}

/// The number of NMIs without a known reason. Their handler cannot log them, as it may have interrupted the log.
pub(crate) fn unknown_nmi_count() -> u64 {
    UNKNOWN_NMIS.load(Relaxed)
}

fn save_banks() {
    BANKS[core_local::index()].call_once(machine_check::logged_errors);
}

/// Reports that the control loop hangs in a tick; called by the watchdog thread.
pub fn on_hang(thread: ThreadId, ran: Duration) -> ! {
    let reason = format_args!("the control loop hangs: one tick has been running for {ran}");
    let location = sched::locate(thread);
    begin_report();
    let (at, frame) = match location.saved_stack {
        Some(stack) => backtrace::saved_frame(stack),
        None => core_local::for_core(location.core).map_or((0, 0), |it| {
            (it.stopped_at.load(Acquire), it.stopped_frame.load(Relaxed))
        }),
    };
    let fault = FaultContext {
        at: Some(at),
        frame,
        registers: None,
    };
    report_and_end(reason, &fault)
}

fn begin_report() {
    let calls_firmware = PANIC_VARIABLE.try_with(|it| it.is_some()) == Some(true);
    NEEDS_STANDBY.store(calls_firmware && !HALTS.load(Relaxed), Release);
    become_reporter();
}

/// Makes this core the reporter and stops the other cores. Returns immediately on a nested failure, when this core is
/// already the reporter.
pub(crate) fn become_reporter() {
    x86_64::instructions::interrupts::disable();
    let own = core_local::index();
    match REPORTER.compare_exchange(NONE, own, AcqRel, Acquire) {
        Ok(_) => {}
        Err(reporter) if reporter == own => return,
        // Another core is already reporting, and its interrupt to stop this core is on the way.
        Err(_) => cpu::halt_forever(),
    }
    let others = || core_local::online_cores().filter(move |(index, _)| *index != own);
    for (_, cells) in others() {
        apic::send_nmi(cells.apic_id.load(Relaxed));
    }
    for (_, cells) in others() {
        let _ = (0..1_000_000).any(|_| {
            core::hint::spin_loop();
            cells.stopped_at.load(Acquire) != 0
        });
    }
}

static IS_REPORTING: AtomicBool = AtomicBool::new(false);

fn report_and_end(reason: fmt::Arguments<'_>, fault: &FaultContext<'_>) -> ! {
    begin_report();
    let is_halting = HALTS.load(Relaxed);
    let is_pausing = PAUSES.load(Relaxed);
    let end = match (is_halting, is_pausing) {
        (true, _) => "halted",
        (false, true) => "rebooting after a pause",
        (false, false) => "rebooting",
    };

    serial::write_unlocked(CANCEL);
    let mut line = EmergencySerial;
    // Writes cannot fail. The report goes to the serial line first, as that is the least likely to be broken.
    if IS_REPORTING.swap(true, AcqRel) {
        let _ = writeln!(
            line,
            "\npanic: second panic during the report: {reason}\n{end}"
        );
    } else {
        save_banks();
        let when = (clock::now(), rtc::read_cmos(None));
        let core = core_local::index();
        let writer = crash_record::take().and_then(|memory| {
            let (rest, record) = memory.split_last_chunk_mut()?;
            *record = CRASH_GUARD.save();
            Some(rest)
        });
        let writer =
            writer.map(|memory| last_panic::PanicRecordWriter::begin(memory, when, core, reason));

        let _ = report(&mut line, reason, fault, TRACE_TAIL);
        let _ = writeln!(line, "{end}");
        if let Some(mut writer) = writer {
            let _ = report(&mut writer, reason, fault, TRACE_TAIL);
            writer.seal();
        }
        cpu::write_back_caches();

        if let Some(hooks) = HOOKS.get() {
            (hooks.with_screen)(&mut |screen| {
                // The screen is small, and the log that follows the trace says more.
                let _ = report(screen, reason, fault, 2);
                let _ = writeln!(screen, "{end}");
            });
        }

        // The firmware comes last, because it may hang. Registers and log stay out of its flash, which is never erased
        // with the disks.
        PANIC_VARIABLE.try_with(|variable| {
            if let Some(variable) = variable {
                variable.maybe_save(when, core, reason, &CRASH_GUARD, |out| {
                    let _ = write_heading(out, reason, when.0);
                    let _ = write_backtrace(out, fault);
                });
            }
        });
    }

    serial::write_unlocked(END);
    serial::wait_until_sent();
    if is_halting {
        match HOOKS.get() {
            Some(hooks) => (hooks.halt)(),
            None => cpu::halt_forever(),
        }
    } else {
        cpu::write_back_caches();
        if is_pausing {
            pause(PAUSE_SECONDS);
        }
        reset()
    }
}

fn report(
    out: &mut dyn Write,
    reason: fmt::Arguments<'_>,
    fault: &FaultContext<'_>,
    trace_events: usize,
) -> fmt::Result {
    let now = clock::now();
    write_heading(out, reason, now)?;
    if let Some(registers) = fault.registers {
        write_registers(out, registers)?;
    }
    write_backtrace(out, fault)?;
    write_recent_events(out, now, trace_events)
}

fn write_heading(out: &mut dyn Write, reason: fmt::Arguments<'_>, now: Instant) -> fmt::Result {
    writeln!(out, "\npanic: {reason}")?;
    let core = core_local::index();
    match sched::current_name() {
        Some(name) => write!(out, "core {core}, thread \"{name}\"")?,
        None => write!(out, "core {core}")?,
    }
    writeln!(out, ", {now} s after boot, RayOS {VERSION}")?;
    for (core, errors) in BANKS.iter().enumerate() {
        for error in errors.get().into_iter().flatten() {
            writeln!(out, "machine check: core {core} {error}")?;
        }
    }
    Ok(())
}

fn write_registers(out: &mut dyn Write, frame: &TrapFrame) -> fmt::Result {
    let registers = [
        ("rax", frame.rax),
        ("rbx", frame.rbx),
        ("rcx", frame.rcx),
        ("rdx", frame.rdx),
        ("rsi", frame.rsi),
        ("rdi", frame.rdi),
        ("rbp", frame.rbp),
        ("rsp", frame.rsp),
        ("r8 ", frame.r8),
        ("r9 ", frame.r9),
        ("r10", frame.r10),
        ("r11", frame.r11),
        ("r12", frame.r12),
        ("r13", frame.r13),
        ("r14", frame.r14),
        ("r15", frame.r15),
        ("rip", frame.rip),
        ("flg", frame.rflags),
        ("cr2", cpu::fault_address()),
        ("err", frame.error),
    ];

    writeln!(out, "registers:")?;
    for row in registers.chunks(4) {
        for (name, value) in row {
            write!(out, "  {name} {value:016x}")?;
        }
        writeln!(out)?;
    }
    Ok(())
}

fn write_backtrace(out: &mut dyn Write, fault: &FaultContext<'_>) -> fmt::Result {
    writeln!(out, "backtrace:")?;
    let symbols = Symbols::parse(image::symbols());
    if let Err(error) = &symbols {
        writeln!(out, "  (no function names: {error})")?;
    }
    let symbols = symbols.ok();

    if let Some(at) = fault.at {
        write_frame(
            out,
            symbols.as_ref().and_then(|symbols| symbols.lookup(at)),
            at,
        );
    }

    // Endless recursion is shown as one frame with a count.
    let mut last = 0;
    let mut repeats = 0u64;
    let mut shown = 0;
    backtrace::walk(fault.frame, is_mapped, |address| {
        if address == last {
            repeats += 1;
            return;
        }
        write_repeats(out, core::mem::take(&mut repeats));
        last = address;
        shown += 1;
        if shown <= FRAMES_SHOWN_MAX {
            let location = symbols
                .as_ref()
                .and_then(|symbols| symbols.lookup_return_address(address));
            write_frame(out, location, address);
        }
    });

    write_repeats(out, repeats);
    if shown > FRAMES_SHOWN_MAX {
        writeln!(out, "  ... and {} more", shown - FRAMES_SHOWN_MAX)
    } else {
        Ok(())
    }
}

fn write_repeats(out: &mut dyn Write, repeats: u64) {
    if repeats > 0 {
        // The writers never fail.
        let _ = writeln!(out, "    repeated {repeats} times");
    }
}

fn write_frame(out: &mut dyn Write, location: Option<Location<'_>>, address: u64) {
    // The writers never fail.
    let _ = match location {
        Some(location) => writeln!(out, "  {address:#x} {location}"),
        None => writeln!(out, "  {address:#x}"),
    };
}

fn write_recent_events(out: &mut dyn Write, now: Instant, trace_events: usize) -> fmt::Result {
    writeln!(out, "trace:")?;
    for event in TRACE.tail(trace_events) {
        let ago = now.since(event.at);
        let kind = event.kind.name();
        writeln!(
            out,
            "  -{ago} core {} {kind} {:#x} {:#x}",
            event.core, event.first, event.second
        )?;
    }
    let mut records = Ring::<_, LOG_TAIL>::new();
    LOG.try_visit_from(0, |it| {
        records.push((it.at, it.level, it.source, it.text.clone()))
    });
    if !records.is_empty() {
        writeln!(out, "log:")?;
    }
    for (at, level, source, text) in records.iter() {
        writeln!(out, "  {at} {} {source}: {text}", level.name())?;
    }
    Ok(())
}

/// A writer that accesses the serial port directly, bypassing the driver.
pub(crate) struct EmergencySerial;

impl Write for EmergencySerial {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for part in text.split_inclusive('\n') {
            match part.strip_suffix('\n') {
                Some(line) => {
                    serial::write_unlocked(line.as_bytes());
                    serial::write_unlocked(b"\r\n");
                }
                None => serial::write_unlocked(part.as_bytes()),
            }
        }
        Ok(())
    }
}

/// Crashes the kernel on purpose, for the `debug` command. It is not inlined, so that it appears in the backtrace.
#[inline(never)]
pub fn inject_failure(action: DebugAction) {
    match action {
        DebugAction::Panic => panic!("debug panic requested"),
        DebugAction::Fault => cpu::touch_unmapped(),
        DebugAction::Overflow => {
            overflow(0);
        }
        DebugAction::Hang => hang(),
        DebugAction::Freeze => {
            become_reporter();
            cpu::halt_forever()
        }
    }
    // Prevent the calls above from becoming tail calls, which would omit this frame from the backtrace.
    core::hint::black_box(0u8);
}

/// Recurses until the stack overflows.
#[inline(never)]
#[allow(
    unconditional_recursion,
    reason = "running out of stack is its purpose"
)]
fn overflow(depth: u64) -> u64 {
    let ballast = core::hint::black_box([depth; 16]);
    overflow(depth + 1) + ballast[0]
}

#[inline(never)]
fn hang() {
    loop {
        core::hint::spin_loop();
    }
}
