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
use rayos_platform::arch::{apic, clock, core_local, vcpu};
use rayos_platform::memory::guest::GuestMemory;
use x86_64::instructions::interrupts::without_interrupts;

/// The maximum time that an interrupt waits behind an interrupt shadow or another one. A timeout is needed because no
/// interrupt-window exit is requested in that state with AMD-V.
const SHADOW_TIMEOUT: Duration = Duration::from_micros(200);

struct Guest {
    processor: vcpu::HardwareVcpu,
    doorbell: Arc<Doorbell>,
}

/// Creates a vCPU attached to `memory`.
pub fn create_vcpu(memory: &mut GuestMemory) -> Result<Box<dyn VirtualProcessor>, &'static str> {
    let doorbell = Arc::new(Doorbell::new(interrupt));
    let processor = vcpu::HardwareVcpu::new(memory.attach_vcpu(doorbell.clone()))?;
    Ok(Box::new(Guest {
        processor,
        doorbell,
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
        self.processor.state()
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
        self.processor.restore(saved)
    }

    fn run(&mut self, mut until: Instant) -> VmExit {
        if self.processor.misses_interrupt_window() {
            until = until.min(clock::now() + SHADOW_TIMEOUT);
        }
        // Disable interrupts, because an alarm handled before VM entry would never stop the guest.
        without_interrupts(|| {
            set_alarm(until);
            if clock::now() < until {
                self.processor.run(&self.doorbell)
            } else {
                VmExit::Paused
            }
        })
    }

    fn take_load_count(&mut self) -> u64 {
        self.processor.take_load_count()
    }

    fn is_core_wanted(&self) -> bool {
        jobs::has_queued()
    }

    fn wake_node(&self) {
        jobs::wake_loop();
    }

    fn cpuid(&self, leaf: u32, subleaf: u32) -> [u32; 4] {
        self.processor.cpuid(leaf, subleaf)
    }

    fn time(&self) -> TscReading {
        vcpu::read_tsc()
    }
}
