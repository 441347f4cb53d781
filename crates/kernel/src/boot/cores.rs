//! Starts the other cores, all at once, and waits for them for a bounded time.

use super::notes::{MissingDevices, log, note_missing};
use crate::sched;
use core::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::CORES_MAX;
use rayos_base::log::Level;
use rayos_base::pause::{PauseCursor, PauseDetector};
use rayos_base::sync::IrqLock;
use rayos_base::time::Duration;
use rayos_drivers::acpi::Acpi;
use rayos_platform::arch::smp::TrampolineParameters;
use rayos_platform::arch::{apic, clock, core_local, cpu, gdt, machine_check, traps};
use rayos_platform::limits::STACK_BYTES;
use rayos_platform::memory::stacks::Stack;
use rayos_platform::memory::{self, MemoryError, TrampolinePage};

/// Time that a core may take from its start-up IPI to reaching Rust code.
const TIMEOUT: Duration = Duration::from_secs(2);

static STACKS: IrqLock<Vec<Stack, CORES_MAX>> = IrqLock::new(Vec::new());

/// Allocates and installs a core's dedicated exception stacks, each with a guard page.
pub(crate) fn load_exception_stacks(core: usize) {
    const NAMES: [&str; gdt::EXCEPTION_STACK_COUNT] =
        ["double-fault", "nmi", "machine-check", "page-fault"];
    const BYTES: u64 = 16 * 1024;
    let tops = NAMES.map(|name| {
        let owner: Text<24> = Text::format(format_args!("{name}-{core}"));
        match memory::allocate_stack(&owner, BYTES) {
            Ok(stack) => stack.top(),
            Err(error) => panic!("cannot allocate exception stacks for core {core}: {error}"),
        }
    });
    gdt::load(core, tops);
}

/// Enables machine checks and frequency scaling on the running core, which must have its exception stacks.
pub(crate) fn enable_features(core: usize) {
    for error in &machine_check::logged_errors() {
        let text = format_args!("earlier machine check: core {core} {error}");
        log(Level::Warn, text);
    }
    machine_check::enable();
    cpu::enable_hwp();
}

pub(crate) fn start_secondary_cores(acpi: &Acpi, missing: &mut MissingDevices) {
    if acpi.excess_cores > 0 {
        note_missing(missing, "cores", "more than CORES_MAX; the rest stay off");
    }
    if !acpi.cores.iter().all(|id| apic::is_reachable(*id)) {
        note_missing(
            missing,
            "cores",
            "APIC IDs above 254 need x2APIC; these cores stay off",
        );
    }

    let own = apic::id();
    // Core 0 is the boot core, whatever its position in the ACPI tables.
    let mut ids: Vec<u32, CORES_MAX> = Vec::new();
    let others = acpi
        .cores
        .iter()
        .copied()
        .filter(|id| *id != own && apic::is_reachable(*id));
    for id in core::iter::once(own).chain(others) {
        if ids.push(id).is_err() {
            break;
        }
    }
    if ids.len() < 2 {
        return;
    }

    clock::begin_sync_check();
    match start_listed(&ids) {
        Ok(()) if (1..ids.len()).all(is_online) => {
            // End the TSC check only when all cores are online, so that a late core is still corrected.
            if !clock::end_sync_check() {
                let reason = "the cores' counters disagree; time is corrected in software";
                note_missing(missing, "synchronized TSC", reason);
            }
        }
        Ok(()) => note_missing(missing, "cores", "some did not start; see cpu"),
        Err(_) => note_missing(missing, "cores", "not enough memory to start them"),
    }
}

fn is_online(core: usize) -> bool {
    core_local::for_core(core).is_some_and(|local| local.is_online.load(Acquire))
}

fn start_listed(ids: &[u32]) -> Result<(), MemoryError> {
    let mut cores: Vec<(u32, u64), CORES_MAX> = Vec::new();
    for (core, id) in ids.iter().enumerate() {
        let owner: Text<24> = Text::format(format_args!("idle-{core}"));
        let stack = memory::allocate_stack(&owner, STACK_BYTES as u64)?;
        // Cannot fail: `cores` has the same capacity as `ids`.
        let _ = cores.push((*id, stack.top()));
        let _ = STACKS.with(|stacks| stacks.push(stack));
        if let Some(local) = core_local::for_core(core) {
            local.apic_id.store(*id, Relaxed);
        }
    }

    let parameters = TrampolineParameters::new(memory::root_page_table(), enter, &cores);
    let page = TrampolinePage::install(&parameters.to_page())?;
    let others = &ids[1..];
    others.iter().for_each(|id| apic::send_init(*id));
    // Intel SDM 3A, 9.4.4 requires 10 ms; virtual CPUs need no delay.
    if !cpu::has_hypervisor() {
        pause(Duration::from_millis(10));
    }

    others
        .iter()
        .for_each(|id| apic::send_startup_ipi(*id, page.physical_address()));

    // A core that missed the first startup IPI gets a second one.
    if !wait_for(others.len(), Duration::from_millis(20)) {
        for (core, id) in ids.iter().enumerate().skip(1) {
            if !is_online(core) {
                apic::send_startup_ipi(*id, page.physical_address());
            }
        }
        if !wait_for(others.len(), TIMEOUT) {
            // Leak the trampoline: a late core may still run it.
            core::mem::forget(page);
        }
    }
    Ok(())
}

/// Waits until `others` cores besides the boot core are online. Returns `false` on timeout.
fn wait_for(others: usize, timeout: Duration) -> bool {
    let pauses = PauseDetector::default();
    let mut cursor = PauseCursor::default();
    let mut deadline = None;
    while core_local::online_cores().count() <= others {
        let now = clock::now();
        let deadline = deadline.get_or_insert(now + timeout);
        if let Some(pause) = pauses.pause_since(now, &mut cursor) {
            pause.extend_deadline(deadline);
        }
        if now >= *deadline {
            return false;
        }
        core::hint::spin_loop();
    }
    true
}

pub(super) fn pause(span: Duration) {
    let end = clock::now() + span;
    while clock::now() < end {
        core::hint::spin_loop();
    }
}

/// The Rust entry point of a secondary core. It runs on the stack of that core's idle thread.
extern "C" fn enter(core: usize) -> ! {
    core_local::install(core);
    traps::load_idt();
    cpu::enable_protections();
    memory::address_space::allow_write_combining();
    load_exception_stacks(core);
    clock::start_on_core();
    apic::enable();
    enable_features(core);
    let Some(stack) = STACKS.with(|stacks| stacks.get(core).copied()) else {
        cpu::halt_forever();
    };
    if sched::become_idle_thread(stack).is_err() {
        cpu::halt_forever();
    }
    core_local::current().is_online.store(true, Release);
    sched::idle()
}
