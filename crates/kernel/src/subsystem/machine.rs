//! The machine as subsystems see it: bare metal, or a simulated one.

use crate::config::BootView;
use crate::sched::view::ThreadsView;
use alloc::boxed::Box;
use core::any::Any;
use rayos_base::boot_inputs::BootInputs;
use rayos_base::buffer::Buffer;
use rayos_base::console::Console;
use rayos_base::crash_guard::CrashGuard;
use rayos_base::csprng::Seed;
use rayos_base::disk::{Disk, Disks};
use rayos_base::display::Display;
use rayos_base::entropy::SeedSource;
use rayos_base::fixed::Full;
use rayos_base::input::InputEvent;
use rayos_base::job::{FinishedJob, Job, PollFn};
use rayos_base::log::Log;
use rayos_base::machine::{DebugAction, PowerAction, SelfTest, SelfTestError, SelfTestView};
use rayos_base::metric::Usage;
use rayos_base::network_port::NetworkPort;
use rayos_base::pause::Pause;
use rayos_base::profiler::Profiler;
use rayos_base::sensors::Sensors;
use rayos_base::time::{Clock, Instant};
use rayos_base::tpm::TpmPort;
use rayos_base::trace::TraceRing;
use rayos_base::virtual_processor::VirtualProcessor;
use rayos_drivers::devices::ResetError;
use rayos_drivers::devices::view::DevicesView;
use rayos_drivers::pci::address::PciAddress;
use rayos_platform::arch::view::{CpuView, InterruptsView};
use rayos_platform::memory::guest::GuestMemory;
use rayos_platform::memory::view::MemoryView;
use rayos_realtime::RealTimeCores;

/// What a machine gives to the kernel that runs on it.
pub trait Machine: Any {
    fn now(&self) -> Instant;
    /// The same clock, for who works on another core.
    fn clock_handle(&self) -> Clock;
    /// Raw input for the generator, if the source has some ready. Everything else uses `Around::seed`.
    fn entropy(&mut self, source: SeedSource) -> Option<Seed>;
    /// Console `index`: 0 is the serial line, 1 the screen with its keyboard, 2 the
    /// virtual display, 3 the virtio console. One that is unplugged is not there.
    fn console(&mut self, index: usize) -> Option<&mut dyn Console>;
    /// The port on which the host talks to a guest agent.
    fn agent_port(&mut self) -> Option<&mut dyn Console> {
        None
    }
    /// Disk `index`; its place stays empty when it is unplugged.
    fn disk(&mut self, _index: usize) -> Option<&mut dyn Disk> {
        None
    }
    /// The TPM, where there is one that is used.
    fn tpm(&mut self) -> Option<&mut dyn TpmPort> {
        None
    }
    /// Memory that disks reach, for ever; `None` when there is no more.
    fn take_buffer(&mut self, _bytes: usize) -> Option<Buffer> {
        None
    }
    /// The display with a panel.
    fn display(&mut self) -> Option<&mut dyn Display> {
        None
    }
    /// Gives keys to the console that they are typed at, and all other input to `other`.
    fn route_input(&mut self, _other: &mut dyn FnMut(&InputEvent)) {}
    fn log(&self) -> &Log;
    fn crash_guard(&self) -> &'static CrashGuard;
    fn trace(&self) -> &TraceRing;
    fn boot(&self) -> &BootView;
    /// What was booted, for measuring.
    fn boot_inputs(&self) -> &BootInputs;
    fn cpu(&self, view: &mut CpuView);
    fn interrupts(&self, view: &mut InterruptsView);
    fn memory(&self, view: &mut MemoryView);

    /// Unlike `memory`, cheap enough for every tick.
    fn heap_free_bytes(&self) -> u64;

    /// Sets how much of the free heap is kept for the store, which cannot refuse what its cluster has committed.
    /// `heap_free_bytes` leaves it out.
    fn reserve_heap(&mut self, bytes: u64);
    fn threads(&self, view: &mut ThreadsView);
    /// How full the machine's own bounded things are, by their names in `limits.rs`.
    fn usages(&self, _visit: &mut dyn FnMut(&Usage)) {}
    /// Network port `index`, with a card or waiting for one to come back.
    fn port(&mut self, _index: usize) -> Option<&mut dyn NetworkPort> {
        None
    }
    /// Looks after the devices: what has interrupted, what is due.
    fn poll_devices(&mut self, _now: Instant) {}
    /// The control loop did not run for a while; no device is to blame for that time.
    fn on_pause(&mut self, _pause: Pause) {}
    /// Were all devices tried that the machine came with? Before, no command is taken.
    fn are_devices_started(&self) -> bool {
        true
    }
    /// The loop is about to sleep; true when a device has something already.
    fn prepare_sleep(&mut self, _now: Instant) -> bool {
        false
    }
    /// When the devices want to be looked at though nothing happens.
    fn next_device_deadline(&self, _now: Instant) -> Option<Instant> {
        None
    }
    /// Every device that was found, and what became of it.
    fn devices(&self, view: &mut DevicesView) {
        *view = DevicesView::default();
    }
    /// Brings a device down and up again.
    fn reset_device(&mut self, _address: PciAddress) -> Result<(), ResetError> {
        Err(ResetError::NoSuchDevice)
    }
    /// Has another core do something.
    fn start_job(&mut self, job: Job) -> Result<(), Full>;
    /// A job that is over, once.
    fn take_finished_job(&mut self) -> Option<FinishedJob>;
    /// Has the highest core but `rank` call `poll` in a loop, until it says that it has ended.
    fn start_poller(&mut self, _rank: usize, _poll: PollFn) -> Result<(), &'static str> {
        Err("cores do not poll in the simulator")
    }
    /// A processor for a virtual machine with this memory, or why there is none.
    fn virtual_processor(
        &mut self,
        _memory: &mut GuestMemory,
    ) -> Result<Box<dyn VirtualProcessor>, &'static str> {
        Err("virtual machines do not run in the simulator")
    }

    /// Can it make such processors at all?
    fn supports_vms(&self) -> bool {
        false
    }
    /// Takes samples of its cores; `None` where they are simulated.
    fn profiler(&self) -> Option<&dyn Profiler> {
        None
    }
    /// Runs real-time tasks; `None` where the cores are simulated.
    fn real_time(&self) -> Option<&'static dyn RealTimeCores> {
        None
    }

    /// What the processor reports about its condition.
    fn take_sensors(&mut self) -> Sensors;

    /// Was the power button pressed since the last call?
    fn take_power_button(&mut self) -> bool {
        false
    }
    /// Restarts the machine or switches it off; on metal it does not return.
    fn power(&mut self, action: PowerAction);
    /// Breaks something on purpose.
    fn debug(&mut self, action: DebugAction);
    /// Starts a proof that the machine gives of itself.
    fn start_self_test(&mut self, test: SelfTest) -> Result<(), SelfTestError>;
    fn self_test(&self) -> SelfTestView;
}

impl Disks for Box<dyn Machine> {
    fn disk(&mut self, index: usize) -> Option<&mut dyn Disk> {
        (**self).disk(index)
    }
}
