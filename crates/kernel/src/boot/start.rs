//! The steps of boot on the first core.

use super::description::{BootDescription, BootError};
use super::devices::route_legacy_irq;
use super::firmware_log::{self, FirmwareLog};
use super::machine::Metal;
use super::notes::{MissingDevices, log, note_missing};
use super::progress::{self, stage};
use super::{control, cores, devices, loader, power, pvh, screen, tpm, uefi, watchdog};
use crate::cmdline::{BootView, Config};
use crate::records::{CRASH_GUARD, LOG, TRACE};
use crate::{failure, sched};
use bootloader_api::BootInfo;
use core::sync::atomic::Ordering::{Relaxed, Release};
use rayos_base::boot_inputs::{BootInputs, SizedDigest};
use rayos_base::contention;
use rayos_base::last_panic::LastPanic;
use rayos_base::late::LateInit;
use rayos_base::log::Level;
use rayos_base::sync::IrqLock;
use rayos_base::time::Instant;
use rayos_base::token::{self, Token};
use rayos_base::wall_time::WallTime;
use rayos_drivers::acpi::{Acpi, AcpiError, IoApic};
use rayos_drivers::{rtc, serial};
use rayos_platform::arch::uefi::UefiRuntime;
use rayos_platform::arch::{
    apic, clock, context, core_local, cpu, gdt, interrupts, io_apic, pic, shootdown, traps, vectors,
};
use rayos_platform::limits::LARGE_STACK_BYTES;
use rayos_platform::memory::stacks::Stack;
use rayos_platform::memory::{self, crash_record, early_stack, image, physical};

/// State that early boot passes to the steps that run on the kernel's own stack.
pub(super) struct EarlyBootState {
    pub description: BootDescription,
    pub acpi: Result<Acpi, AcpiError>,
    pub config: Config,
    pub missing: MissingDevices,
    pub stack: Stack,
    pub data: SizedDigest,
    pub firmware_log: FirmwareLog,
    pub last_panic: Option<LastPanic>,
}

/// Continues the boot from the PVH entry point.
pub fn from_pvh(start_info: u64) -> ! {
    // Must come first, before anything modifies the data segment.
    let data = image::measure_data();
    let missing = prepare_core();
    let read = pvh::PhysicalReader {
        bytes: &physical::firmware_bytes,
        text: &physical::firmware_text,
    };
    take_over(pvh::parse_start_info(start_info, &read), data, missing)
}

/// Continues the boot from the entry point of the `bootloader` crate.
pub fn from_loader(info: &'static mut BootInfo) -> ! {
    // Starting the clock writes only to `.bss`, so it does not change the data segment that is measured next.
    clock::set_epoch();
    early_stack::enter(on_early_stack, info)
}

extern "C" fn on_early_stack(info: &'static mut BootInfo) -> ! {
    let data = image::measure_data();
    let missing = prepare_core();
    let screen = info.framebuffer.take().and_then(|buffer| {
        let display = loader::screen_of(&buffer)?;
        screen::start_early(display, buffer.into_buffer());
        Some(display)
    });
    let mut description = loader::parse_boot_info(info);
    if let Ok(description) = &mut description {
        description.screen = screen;
    }
    take_over(description, data, missing)
}

/// Sets up the boot core and the serial line, so that failures are reported. Must precede any step that can fail.
fn prepare_core() -> MissingDevices {
    failure::set_hooks(failure::FailureHooks {
        with_screen: screen::with_panic_writer,
        reset: power::reset,
        halt: power::halt,
    });
    core_local::install(0);
    gdt::load_early();
    traps::set_hooks(traps::TrapHooks {
        is_paged: memory::paging::is_paged_out,
        page_in: memory::paging::page_in,
        exception: failure::on_exception,
        non_maskable: failure::on_nmi,
        after_interrupt: sched::sampling::after_interrupt,
    });
    traps::load_idt();
    let mut missing = MissingDevices::new();
    if let Err(error) = serial::start() {
        note_missing(&mut missing, "serial line", error.reason());
    }
    early_stack::unmap_guard();
    stage("boot information");
    missing
}

/// The part of boot that runs on the early stack.
fn take_over(
    description: Result<BootDescription, BootError>,
    data: SizedDigest,
    missing: MissingDevices,
) -> ! {
    let mut description = match description {
        Ok(description) => description,
        Err(error) => panic!("cannot boot: {error}"),
    };
    let config = Config::parse(&description.settings);
    failure::set_panic_action(config.on_panic);
    LOG.set_levels(config.log_levels.clone());
    progress::set_verbose(config.is_boot_verbose);

    stage("processor");
    cpu::enable_protections();
    pic::remap_and_mask();

    stage("ACPI tables");
    let acpi = Acpi::read(description.acpi_root, &physical::firmware_bytes);

    stage("page tables");
    if let Some(action) = config.boot_failure {
        failure::inject_failure(action);
    }
    if let Err(error) = memory::init(&description.memory) {
        panic!("cannot set up memory: {error}");
    }
    memory::address_space::allow_write_combining();
    screen::remap_early(description.screen);

    stage("heap");
    if let Err(error) = memory::start_heap(&description.memory, &config.memory) {
        panic!("cannot set up memory: {error}");
    }
    let firmware_log = read_firmware_log(&mut description, acpi.as_ref().ok());

    let stack = match memory::allocate_stack("idle-0", LARGE_STACK_BYTES as u64) {
        Ok(stack) => stack,
        Err(error) => panic!("cannot allocate a stack for the first core: {error}"),
    };
    BOOT_STATE.with(|state| {
        state.set(EarlyBootState {
            description,
            acpi,
            config,
            missing,
            stack,
            data,
            firmware_log,
            last_panic: take_last_panic(),
        })
    });
    context::continue_on_stack(stack.top(), on_own_stack, 0)
}

static BOOT_STATE: IrqLock<LateInit<EarlyBootState>> = IrqLock::new(LateInit::new());

/// Runs the rest of boot on the kernel's own stack, then becomes the boot core's idle thread.
extern "C" fn on_own_stack(_: usize) -> ! {
    let Some(mut state) = BOOT_STATE.with(LateInit::take) else {
        panic!("the boot state is missing");
    };
    memory::reclaim_loader_memory();
    cores::load_exception_stacks(0);

    if let Some(last) = &state.last_panic {
        log_last_panic(last);
    }
    if let Some((what, reason)) = state.description.missing_config {
        note_missing(&mut state.missing, what, reason);
    }
    if let Some(reason) = state.firmware_log.warning {
        note_missing(&mut state.missing, "firmware log", reason);
    }

    let acpi = acpi_or_default(&mut state);
    if let Some(signature) = acpi.wrong_checksum {
        let name = signature.escape_ascii();
        let text = format_args!("the ACPI table {name} has a wrong checksum; using it anyway");
        log(Level::Warn, text);
    }
    stage("clock");
    start_clock(&acpi, &mut state.missing);
    stage("interrupts");
    start_interrupts(&acpi, &mut state.missing);

    stage("threads");
    cores::enable_features(0);
    if let Err(error) = sched::become_idle_thread(state.stack) {
        panic!("cannot create the first idle thread: {error}");
    }

    // This precedes the other cores and all devices, so that a panic in those is kept too.
    let uefi = state.description.runtime_services.map(UefiRuntime::new);
    if let Some(runtime) = uefi.filter(|_| !state.config.is_safe) {
        stage("UEFI variables");
        if let Some(last) = uefi::open_panic_variable(runtime, state.last_panic.is_some()) {
            log_last_panic(&last);
            state.last_panic = Some(last);
        }
    }

    stage("cores");
    if state.config.is_safe {
        interrupts::withhold_device_vectors();
        let reason = "safe=1 uses one core and polls all devices";
        note_missing(&mut state.missing, "full speed", reason);
    } else {
        cores::start_secondary_cores(&acpi, &mut state.missing);
    }
    let apic_ids = core_local::online_cores().map(|(core, it)| (core, it.apic_id.load(Relaxed)));
    memory::set_topology(&acpi.topology, apic_ids);

    stage("power management");
    power::init(&acpi);
    super::power::enable_power_button(&acpi, &mut state.missing);

    stage("consoles");
    connect_serial(&acpi, &mut state.missing);
    let screen = screen::start(
        state.description.screen,
        state.config.keymap,
        &acpi,
        &mut state.missing,
    );

    stage("PCI");
    let devices = devices::prepare_discovery(&acpi, &state.config, &mut state.missing);
    stage("TPM");
    let tpm = tpm::probe_tpm(&acpi, &state.config, &mut state.missing);

    let is_real_machine = !cpu::has_hypervisor();
    let mut was_reset_by_watchdog = false;
    // A host may stop a virtual machine for any time while its chipset goes on counting.
    if state.config.has_watchdog && is_real_machine && !state.config.is_safe {
        stage("watchdog");
        let pci = devices.as_ref().map(|setup| &*setup.config);
        was_reset_by_watchdog = watchdog::start_hardware(&acpi, pci);
    }

    stage("control loop");
    let boot = BootView {
        path: state.description.path,
        command_line: token::redacted(&state.description.settings),
        config: state.config,
        is_config_signed: state.description.is_config_signed,
        framebuffer: screen,
        rtc: read_clock(&acpi),
        rtc_century: acpi.century,
        earliest_time: earliest_time(),
        last_panic: state.last_panic,
        was_reset_by_watchdog,
        missing: state.missing,
    };
    let inputs = BootInputs {
        code: image::read_only_segments(),
        data: Some(state.data),
        command_line: state.description.command_line,
        token: boot.config.token.as_ref().map(Token::fingerprint),
        ramdisk: state.description.ramdisk,
        firmware_log: state.firmware_log.bytes,
    };

    // Start the watchdog first, so that the control loop never runs unwatched.
    watchdog::start();
    if let Err(error) = sched::jobs::start_workers(control::wake) {
        log(Level::Error, format_args!("cannot start a worker: {error}"));
    }

    let cores_present = acpi.cores.len() + acpi.excess_cores;
    let metal =
        move || Metal::new(boot, inputs, cores_present, devices, tpm, uefi).with_cloud_settings();
    control::start(alloc::boxed::Box::new(metal));
    sched::idle()
}

/// Copies the firmware's TPM event log to the heap. Call this after the heap is set up and before the loader's memory
/// is freed.
fn read_firmware_log(description: &mut BootDescription, acpi: Option<&Acpi>) -> FirmwareLog {
    let hand_over = description.hand_over.take();
    let memory = &description.memory;
    let read = &|start, length_max| {
        let length = memory::unmanaged_bytes(memory, start, length_max);
        physical::firmware_bytes(start, length).filter(|bytes| !bytes.is_empty())
    };
    let mut event_log = FirmwareLog::default();
    if description.path == "uefi" && hand_over.is_none() {
        event_log.warning = Some("not passed on by the boot loader; rebuild the image");
    }
    if let Some(hand_over) = hand_over {
        event_log = firmware_log::with_final_events(hand_over.log, hand_over.final_events, read);
        if hand_over.is_log_full {
            event_log.warning = Some("cut short by the firmware");
        }
    }
    let location = acpi.and_then(|acpi| acpi.tpm?.log);
    match location.filter(|_| event_log.bytes.is_empty()) {
        None => event_log,
        Some(location) => {
            let area = read(location.address, location.bytes as usize);
            let other = area.map_or_else(firmware_log::unreadable_log, firmware_log::from_log_area);
            FirmwareLog {
                warning: event_log.warning.or(other.warning),
                ..other
            }
        }
    }
}

/// Reads and clears the crash record, so that it is reported only once.
fn take_last_panic() -> Option<LastPanic> {
    let memory = crash_record::take()?;
    let last = LastPanic::read(memory);
    if let Some(record) = memory.last_chunk() {
        CRASH_GUARD.load(record);
    }
    memory.fill(0);
    crash_record::release(memory);
    last
}

fn log_last_panic(LastPanic { core, reason, .. }: &LastPanic) {
    let text = format_args!("the previous boot panicked on core {core}: {reason}");
    log(Level::Critical, text);
}

/// The ACPI tables, or the conventional PC defaults if there are none.
fn acpi_or_default(state: &mut EarlyBootState) -> Acpi {
    const LOCAL_APIC: u64 = 0xfee0_0000;
    const IO_APIC: u64 = 0xfec0_0000;
    match core::mem::replace(&mut state.acpi, Err(AcpiError::NoRoot)) {
        Ok(acpi) => acpi,
        Err(error) => {
            note_missing(&mut state.missing, "acpi", error.reason());
            let reason = "they need ACPI; enable it in the firmware or the hypervisor";
            note_missing(&mut state.missing, "other cores and power-off", reason);
            let mut acpi = Acpi {
                local_apic: LOCAL_APIC,
                ..Acpi::default()
            };
            // Cannot fail: the list has room for one I/O APIC.
            let _ = acpi.io_apics.push(IoApic {
                address: IO_APIC,
                first_line: 0,
            });
            acpi
        }
    }
}

/// The time of the real-time clock, and the instant at which it was read.
fn read_clock(acpi: &Acpi) -> Option<(Instant, WallTime)> {
    let time = rtc::read_cmos(acpi.century);
    if time.is_none() {
        log(Level::Info, format_args!("the real-time clock is not set"));
    }
    Some((clock::now(), time?))
}

/// A day before the commit that this kernel was built from, which allows for a wrong time zone on either machine.
fn earliest_time() -> WallTime {
    const DAY_SECS: u64 = 86_400;
    let built_secs: u64 = env!("RAYOS_BUILD_TIME").parse().unwrap_or(0);
    WallTime::from_secs(built_secs.saturating_sub(DAY_SECS)).max(WallTime::EARLIEST_PLAUSIBLE)
}

fn start_clock(acpi: &Acpi, missing: &mut MissingDevices) {
    const HPET_BYTES: u64 = 1024;
    let hpet = acpi
        .hpet
        .and_then(|physical| memory::map_device(physical, HPET_BYTES, "hpet").ok());
    if !clock::calibrate(hpet, acpi.pm_timer, rtc::measure_tsc) {
        let reason =
            "no HPET, ACPI timer, PIT or RTC; assuming 1 GHz, so time may run fast or slow";
        note_missing(missing, "clock source", reason);
    }
    let hz = clock::hz();
    let source = clock::calibration_source();
    log(Level::Info, format_args!("TSC at {hz} Hz ({source})"));
    contention::set_clock(clock::now);
}

fn start_interrupts(acpi: &Acpi, missing: &mut MissingDevices) {
    const APIC_BYTES: u64 = 4096;
    match memory::map_device(acpi.local_apic, APIC_BYTES, "local apic") {
        Ok(registers) => apic::start(registers, &acpi.cores),
        Err(error) => panic!("cannot map the local APIC: {error}"),
    }
    apic::choose_timer();
    devices::disable_iommus(acpi, missing);
    for io_apic in &acpi.io_apics {
        let registers = memory::map_device(io_apic.address, APIC_BYTES, "i/o apic");
        let is_added =
            registers.is_ok_and(|registers| io_apic::add_controller(registers, io_apic.first_line));
        if !is_added {
            note_missing(
                missing,
                "i/o apic",
                "cannot map its registers, or too many of them",
            );
        }
    }
    let local = core_local::current();
    local.apic_id.store(apic::id(), Relaxed);
    local.is_online.store(true, Release);
    interrupts::set_handler(vectors::TIMER, "timer", |_| apic::on_timer());
    interrupts::set_handler(vectors::RESCHEDULE, "reschedule", |_| {});
    interrupts::set_handler(vectors::TLB_FLUSH, "tlb flush", shootdown::on_interrupt);
    memory::cores::set_tlb_shootdown(shootdown::flush_all_cores);
    sched::sampling::enable_heap_backtraces();
    sched::set_trace_ring(&TRACE);
}

fn connect_serial(acpi: &Acpi, missing: &mut MissingDevices) {
    let handler = |_| {
        if serial::on_interrupt() {
            control::wake();
        }
    };
    match route_legacy_irq(acpi, serial::IRQ, "serial", handler) {
        Ok(()) => serial::enable_interrupts(),
        Err(reason) => note_missing(missing, "serial interrupt", reason),
    }
}
