//! The machine as subsystems see it: bare metal, or a simulated one.

use crate::cmdline::{BootView, ShellMode};
use crate::sched::view::ThreadsView;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::any::Any;
use rayos_base::boot_inputs::BootInputs;
use rayos_base::buffer::Buffer;
use rayos_base::console::{Console, ConsoleView};
use rayos_base::crash_guard::CrashGuard;
use rayos_base::disk::{Disk, DiskInfo, DiskView, Disks};
use rayos_base::display::{Display, DisplayView};
use rayos_base::entropy::{Seed, SeedSource};
use rayos_base::fixed::Full;
use rayos_base::input::InputEvent;
use rayos_base::job::{FinishedJob, Job, PollFn};
use rayos_base::limits::{CONSOLES_MAX, DISKS_MAX};
use rayos_base::log::Log;
use rayos_base::machine::{
    CoreTestResult, DebugAction, PowerAction, SelfTest, SelfTestError, SelfTestView,
};
use rayos_base::metric::Usage;
use rayos_base::network_port::NetworkPort;
use rayos_base::pause::Pause;
use rayos_base::profiler::Profiler;
use rayos_base::sensors::Sensors;
use rayos_base::time::{Clock, Instant};
use rayos_base::tpm::TpmPort;
use rayos_base::trace::TraceRing;
use rayos_base::virtual_processor::VirtualProcessor;
use rayos_base::wall_time::WallTime;
use rayos_drivers::devices::ResetError;
use rayos_drivers::devices::entry::DevicesView;
use rayos_drivers::pci::config::PciAddress;
use rayos_partition::UefiVariables;
use rayos_platform::arch::view::{CpuView, InterruptsView};
use rayos_platform::memory::guest::GuestMemory;
use rayos_platform::memory::view::MemoryView;
use rayos_realtime::RealTimeCores;

/// The hardware interface that the kernel runs on.
pub trait Machine: Any {
    fn now(&self) -> Instant;
    /// Returns a handle to the machine's clock that another core can use.
    fn clock_handle(&self) -> Clock;
    /// Sets the real-time clock, if there is one.
    fn set_rtc(&mut self, time: WallTime);
    /// Returns raw entropy for seeding the RNG, if `source` has any. Other code uses `KernelContext::random_bytes`.
    fn entropy(&mut self, source: SeedSource) -> Option<Seed>;
    /// Returns the console at `index`, or `None` if it is unplugged.
    ///
    /// Console 0 is the serial line, 1 is the screen and keyboard, 2 is the virtual display, and 3 is the virtio
    /// console.
    fn console(&mut self, index: usize) -> Option<&mut dyn Console>;
    /// The port that connects the host to the guest agent.
    fn agent_port(&mut self) -> Option<&mut dyn Console> {
        None
    }
    /// Returns the disk at `index`. The slot of an unplugged disk stays empty.
    fn disk(&mut self, _index: usize) -> Option<&mut dyn Disk> {
        None
    }
    /// The TPM, if present and enabled.
    fn tpm(&mut self) -> Option<&mut dyn TpmPort> {
        None
    }
    /// The firmware's variables, or the reason why they are unavailable.
    fn uefi_variables(&mut self) -> Result<&mut dyn UefiVariables, &'static str> {
        Err("the simulator has no firmware")
    }
    /// Allocates a DMA buffer for disk I/O, or returns `None` if memory is exhausted. The buffer is never freed.
    fn take_buffer(&mut self, _bytes: usize) -> Option<Buffer> {
        None
    }
    /// The display that shows the status panel, if any.
    fn display(&mut self) -> Option<&mut dyn Display> {
        None
    }
    /// Routes key events to their console, and all other input to `other`.
    fn route_input(&mut self, _other: &mut dyn FnMut(&InputEvent)) {}
    fn log(&self) -> &Log;
    fn crash_guard(&self) -> &'static CrashGuard;
    fn trace(&self) -> &TraceRing;
    fn boot(&self) -> &BootView;
    /// The inputs of measured boot.
    fn boot_inputs(&self) -> &BootInputs;
    fn cpu(&self, view: &mut CpuView);
    fn interrupts(&self, view: &mut InterruptsView);
    fn memory(&self, view: &mut MemoryView);

    /// Free heap bytes. Unlike `memory`, this is cheap enough to call in every tick.
    fn heap_free_bytes(&self) -> u64;

    /// Reserves free heap for the store, which cannot reject writes that its cluster has committed. `heap_free_bytes`
    /// excludes the reservation.
    fn reserve_heap(&mut self, bytes: u64);
    fn threads(&self, view: &mut ThreadsView);
    /// Reports the usage of the machine's bounded resources, by their names in `limits!`.
    fn usages(&self, _visit: &mut dyn FnMut(&Usage)) {}
    /// Returns the network port at `index`. A port remains available while its device is unplugged.
    fn port(&mut self, _index: usize) -> Option<&mut dyn NetworkPort> {
        None
    }
    /// Services device interrupts and expired device timers.
    fn poll_devices(&mut self, _now: Instant) {}
    /// Extends the device timeouts by the time for which the control loop was paused.
    fn on_pause(&mut self, _pause: Pause) {}
    /// Whether all devices present at boot have been probed. No command is accepted before that.
    fn are_devices_started(&self) -> bool {
        true
    }
    /// Prepares the devices before the control loop sleeps. Returns true if a device already has work.
    fn prepare_sleep(&mut self, _now: Instant) -> bool {
        false
    }
    /// When the devices must next be polled, even without an interrupt.
    fn next_device_deadline(&self, _now: Instant) -> Option<Instant> {
        None
    }
    /// Lists all discovered devices with their state.
    fn devices(&self, view: &mut DevicesView) {
        *view = DevicesView::default();
    }
    /// Stops and restarts a device.
    fn reset_device(&mut self, _address: PciAddress) -> Result<(), ResetError> {
        Err(ResetError::NoSuchDevice)
    }
    /// Queues a job for another core.
    fn start_job(&mut self, job: Job) -> Result<(), Full>;
    /// Takes the next finished job.
    fn take_finished_job(&mut self) -> Option<FinishedJob>;
    /// Starts a thread that calls `poll` until `poll` reports that it has finished. `rank` selects the core, counting
    /// down from the last one.
    fn start_poller(&mut self, _rank: usize, _poll: PollFn) -> Result<(), &'static str> {
        Err("cores do not poll in the simulator")
    }
    /// Creates a vCPU for a virtual machine with this memory.
    fn virtual_processor(
        &mut self,
        memory: &mut GuestMemory,
    ) -> Result<Box<dyn VirtualProcessor>, &'static str>;
    /// Fails if the machine cannot create vCPUs.
    fn check_virtualization(&self) -> Result<(), &'static str>;
    /// The sampling profiler; `None` if the cores are simulated.
    fn profiler(&self) -> Option<&dyn Profiler> {
        None
    }
    /// Returns the interface for running real-time tasks, if the machine has one.
    fn real_time(&self) -> Option<&'static dyn RealTimeCores> {
        None
    }

    /// Reads the processor's health sensors.
    fn take_sensors(&mut self) -> Sensors;

    /// Whether the power button was pressed since the last call.
    fn take_power_button(&mut self) -> bool {
        false
    }
    /// Reboots or powers off the machine; does not return on real hardware.
    fn power(&mut self, action: PowerAction);
    /// Injects a deliberate failure.
    fn debug(&mut self, action: DebugAction);
    fn start_self_test(&mut self, test: SelfTest) -> Result<(), SelfTestError>;
    fn self_test(&self) -> SelfTestView;
    /// Starts a test of the virtualisation, clock and timer of every core that is online.
    fn start_core_test(&mut self) -> Result<(), SelfTestError>;
    /// The results of the last test of the cores, or `None` while it runs, which is at most `CORE_TEST_TIMEOUT`.
    fn core_test_results(&self) -> Option<Vec<CoreTestResult>>;
}

impl Disks for Box<dyn Machine> {
    fn disk(&mut self, index: usize) -> Option<&mut dyn Disk> {
        (**self).disk(index)
    }
}

/// Machine state that can only be read with mutable access, and so is captured when a command starts.
#[derive(Default)]
pub struct MachineSnapshot {
    /// The statistics of each console by index, or `None` for an unplugged console.
    pub consoles: Vec<Option<ConsoleView>>,
    pub disks: Vec<DiskSummary>,
    pub display: Option<DisplayView>,
    /// The shell mode of each session, by session index.
    pub modes: Vec<ShellMode>,
    /// The resource usage of the sessions.
    pub usages: Vec<Usage>,
}

pub struct DiskSummary {
    /// The disk's index in the machine.
    pub index: usize,
    pub info: DiskInfo,
    pub view: DiskView,
}

impl MachineSnapshot {
    pub fn refresh(&mut self, machine: &mut dyn Machine) {
        let consoles = (0..CONSOLES_MAX).map(|index| Some(machine.console(index)?.view()));
        self.consoles.clear();
        self.consoles.extend(consoles);
        self.disks.clear();
        for index in 0..DISKS_MAX {
            if let Some(disk) = machine.disk(index) {
                let info = disk.info();
                let view = disk.view();
                self.disks.push(DiskSummary { index, info, view });
            }
        }
        self.display = machine.display().map(|display| display.view());
    }

    pub fn disk(&self, index: usize) -> Option<&DiskSummary> {
        self.disks.iter().find(|disk| disk.index == index)
    }
}
