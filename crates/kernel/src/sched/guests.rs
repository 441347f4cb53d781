//! Runs a vCPU on the calling thread's core.
//!
//! A guest might run forever without a VM exit. Its thread therefore sets an alarm, and the scheduler programs the
//! core's timer to interrupt the guest at that time.

use super::jobs;
use super::table::{CURRENT, THREADS};
use super::threads::reschedule;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::Ordering::Relaxed;
use rayos_base::time::{Duration, Instant};
use rayos_base::virtual_processor::{
    Doorbell, TscReading, VcpuMode, VcpuState, VirtualProcessor, VmExit,
};
use rayos_platform::arch::{apic, clock, core_local, svm};
use rayos_platform::memory::guest::{GuestMemory, NO_MEMORY};
use rayos_platform::memory::{self, SharedMemory};
use x86_64::instructions::interrupts::without_interrupts;

/// The maximum time that an interrupt waits while the guest is in an interrupt shadow. A timeout is needed because no
/// interrupt-window exit is requested in that state.
const SHADOW_TIMEOUT: Duration = Duration::from_micros(200);

struct Guest {
    processor: svm::SvmVcpu,
    doorbell: Arc<Doorbell>,
    _tables: SharedMemory,
}

/// Creates a vCPU attached to `memory`.
pub fn create_vcpu(memory: &mut GuestMemory) -> Result<Box<dyn VirtualProcessor>, &'static str> {
    if let Some(reason) = svm::unsupported_reason() {
        return Err(reason);
    }
    let pages = memory::allocate_buffer(svm::VCPU_BYTES).map_err(|_| NO_MEMORY)?;
    let doorbell = Arc::new(Doorbell::new(interrupt));
    let tables = memory.attach_vcpu(doorbell.clone());
    let processor = svm::SvmVcpu::new(pages, tables.device_address());
    Ok(Box::new(Guest {
        processor,
        doorbell,
        _tables: tables,
    }))
}

fn interrupt(core: usize) {
    if let Some(cells) = core_local::for_core(core) {
        without_interrupts(|| apic::send_reschedule(cells.apic_id.load(Relaxed)));
    }
}

/// The thread's pending alarm, if any.
#[inline]
pub(super) fn alarm(slot: usize, now: Instant) -> Option<Instant> {
    let alarm = Instant::from_nanos(THREADS[slot].alarm.load(Relaxed));
    (alarm > now).then_some(alarm)
}

/// Sets the running thread's alarm. Interrupts must be disabled.
fn set_alarm(at: Instant) {
    let thread = &THREADS[CURRENT[core_local::index()].load(Relaxed)];
    if thread.alarm.swap(at.as_nanos(), Relaxed) != at.as_nanos() {
        reschedule();
    }
}

impl VirtualProcessor for Guest {
    fn state(&mut self) -> &mut VcpuState {
        &mut self.processor.state
    }

    fn mode(&self) -> VcpuMode {
        self.processor.mode()
    }

    fn doorbell(&self) -> Arc<Doorbell> {
        self.doorbell.clone()
    }

    fn start_at(&mut self, page: u8) {
        self.processor.start_at(page);
    }

    fn save(&self) -> Vec<u8> {
        self.processor.save()
    }

    fn restore(&mut self, saved: &[u8]) -> Result<(), &'static str> {
        self.processor
            .restore(saved)
            .ok_or("the saved state is damaged")
    }

    fn run(&mut self, mut until: Instant) -> VmExit {
        if self.processor.state.wants_interrupt_window && self.processor.is_in_interrupt_shadow() {
            until = until.min(clock::now() + SHADOW_TIMEOUT);
        }
        // Disable interrupts, because an alarm handled before VM entry would never stop the guest.
        without_interrupts(|| {
            set_alarm(until);
            match clock::now() < until {
                true => self.processor.run(&self.doorbell),
                false => VmExit::Paused,
            }
        })
    }

    fn is_core_wanted(&self) -> bool {
        jobs::has_queued()
    }

    fn wake_node(&self) {
        jobs::wake_loop();
    }

    fn cpuid(&self, leaf: u32, subleaf: u32) -> [u32; 4] {
        svm::cpuid(leaf, subleaf)
    }

    fn time(&self) -> TscReading {
        svm::read_tsc()
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let released = memory::release_buffer(self.processor.take_buffer());
        invariant!(
            released.is_ok(),
            "a vCPU's pages are from another allocator"
        );
    }
}
