//! Implements the trait `Machine` for bare metal, with `arch` and `drivers`.

use super::notes::note_missing;
use super::screen::{self, ScreenHandle};
use super::uefi::{FirmwareVariables, delete_panic_variable};
use super::{cloud, power, progress};
use crate::cmdline::BootView;
use crate::records::{CRASH_GUARD, LOG, TRACE};
use crate::sched;
use crate::sched::view::ThreadsView;
use crate::subsystem::Machine;
use alloc::boxed::Box;
use core::sync::atomic::Ordering::{Acquire, Relaxed};
use rayos_base::boot_inputs::{BootInputs, SizedDigest};
use rayos_base::buffer::Buffer;
use rayos_base::console::Console;
use rayos_base::crash_guard::CrashGuard;
use rayos_base::disk::Disk;
use rayos_base::display::Display;
use rayos_base::entropy::{Seed, SeedSource};
use rayos_base::fixed::{Full, Vec};
use rayos_base::input::{InputClass, InputEvent};
use rayos_base::jitter;
use rayos_base::job::{FinishedJob, Job, PollFn};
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
use rayos_base::token::{self, Token};
use rayos_base::tpm::TpmPort;
use rayos_base::trace::TraceRing;
use rayos_base::virtual_processor::VirtualProcessor;
use rayos_base::wall_time::WallTime;
use rayos_drivers::devices::entry::DevicesView;
use rayos_drivers::devices::{Devices, DevicesSetup, ResetError};
use rayos_drivers::pci::config::PciAddress;
use rayos_drivers::rtc;
use rayos_drivers::serial::{self, SerialConsole};
use rayos_partition::UefiVariables;
use rayos_platform::arch::uefi::UefiRuntime;
use rayos_platform::arch::view::{CoreView, CpuView, InterruptsView};
use rayos_platform::arch::{apic, clock, core_local, cpu, interrupts};
use rayos_platform::memory;
use rayos_platform::memory::guest::GuestMemory;
use rayos_platform::memory::view::MemoryView;
use rayos_realtime::RealTimeCores;
use rayos_tpm::TpmDevice;

/// Maximum number of virtual display cells painted per tick. The screen has the same limit.
const CELLS_PER_TICK: usize = 400;

pub(crate) struct Metal {
    boot: BootView,
    inputs: BootInputs,
    cores_present: usize,
    serial: SerialConsole,
    screen: Option<ScreenHandle>,
    devices: Option<Devices>,
    tpm: Option<Box<dyn TpmPort>>,
    uefi: Option<FirmwareVariables>,
}

impl Metal {
    pub(crate) fn new(
        boot: BootView,
        inputs: BootInputs,
        cores_present: usize,
        devices: Option<DevicesSetup>,
        tpm: Option<TpmDevice>,
        uefi: Option<UefiRuntime>,
    ) -> Self {
        let screen = boot.framebuffer.map(|_| ScreenHandle);
        Self {
            boot,
            inputs,
            cores_present: cores_present.max(1),
            serial: SerialConsole,
            screen,
            devices: devices.map(|setup| Devices::new(setup, clock::now())),
            tpm: tpm.map(TpmDevice::into_port),
            uefi: uefi.map(FirmwareVariables),
        }
    }
}

impl Metal {
    /// Applies the settings of a NoCloud disk, and adds them to the boot measurement.
    pub(crate) fn with_cloud_settings(mut self) -> Self {
        match self
            .boot
            .config
            .is_cloud
            .then(|| cloud::read_cloud_settings(&mut self))
        {
            None => {}
            Some(Err(reason)) => note_missing(&mut self.boot.missing, "cloud-init", reason),
            Some(Ok(settings)) => {
                settings
                    .iter()
                    .for_each(|setting| self.boot.config.apply_setting(setting));
                let text = settings.join(" ");
                let shown = alloc::format!("{}\n{text}", self.boot.command_line);
                self.boot.command_line = token::redacted(&shown);
                let parts = [
                    self.inputs.command_line,
                    SizedDigest::of_settings(text.as_bytes()),
                ];
                self.inputs.command_line =
                    SizedDigest::of_parts(&[&parts[0].digest, &parts[1].digest]);
                self.inputs.token = self.boot.config.token.as_ref().map(Token::fingerprint);
            }
        }
        self
    }

    /// Starts the PS/2 keyboard, unless that has been done or is not yet safe.
    ///
    /// A PC's firmware may emulate the controller until the USB driver has taken over. A hypervisor's does not.
    pub(crate) fn start_keyboard(&mut self) {
        if self.are_devices_started() || cpu::has_hypervisor() {
            screen::start_keyboard(&mut self.boot.missing);
        }
    }

    /// Draws pending changes to the virtual display. Returns whether more remain.
    pub(crate) fn draw_display(&mut self) -> bool {
        let display = self.devices.as_mut().and_then(Devices::display);
        display.is_some_and(|display| display.draw(clock::now(), CELLS_PER_TICK))
    }
}

impl Machine for Metal {
    fn now(&self) -> Instant {
        clock::now()
    }

    fn clock_handle(&self) -> Clock {
        Box::new(clock::now)
    }

    fn set_rtc(&mut self, time: WallTime) {
        rtc::write_cmos(self.boot.rtc_century, time);
    }

    fn entropy(&mut self, source: SeedSource) -> Option<Seed> {
        match source {
            SeedSource::Rdseed => cpu::rdseed(),
            SeedSource::Rdrand => cpu::rdrand(),
            SeedSource::Virtio => {
                let mut seed = Seed::default();
                self.devices
                    .as_mut()?
                    .fill_entropy(&mut seed)
                    .then_some(seed)
            }
            SeedSource::Jitter => jitter::collect_seed(clock::ticks),
            SeedSource::Tpm | SeedSource::Disk => None,
        }
    }

    fn disk(&mut self, index: usize) -> Option<&mut dyn Disk> {
        self.devices.as_mut()?.disk(index)
    }

    fn agent_port(&mut self) -> Option<&mut dyn Console> {
        self.devices.as_mut()?.agent_port()
    }

    fn tpm(&mut self) -> Option<&mut dyn TpmPort> {
        self.tpm.as_deref_mut().map(|port| port as _)
    }

    fn uefi_variables(&mut self) -> Result<&mut dyn UefiVariables, &'static str> {
        match &mut self.uefi {
            None => Err("this machine did not boot with UEFI"),
            Some(_) if self.boot.config.is_safe => Err("safe=1 does not call the firmware"),
            Some(variables) => Ok(variables),
        }
    }

    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        memory::allocate_buffer(bytes).ok()
    }

    fn display(&mut self) -> Option<&mut dyn Display> {
        self.devices.as_mut()?.display()
    }

    fn route_input(&mut self, other: &mut dyn FnMut(&InputEvent)) {
        let Some(devices) = &mut self.devices else {
            return;
        };
        let keymap = self.boot.config.keymap;
        let screen = &mut self.screen;
        devices.route_input(keymap, &mut |event| match screen {
            // Without a virtual display, keys go to the frame buffer console.
            Some(screen) if event.class() == InputClass::Keyboard => screen.on_key(event),
            _ => other(event),
        });
    }

    fn console(&mut self, index: usize) -> Option<&mut dyn Console> {
        match index {
            0 | 1 if progress::is_verbose() => None,
            0 => Some(&mut self.serial),
            1 => self
                .screen
                .as_mut()
                .map(|screen| screen as &mut dyn Console),
            2 => Some(self.devices.as_mut()?.display()?.text()),
            3 => self.devices.as_mut()?.console(),
            _ => None,
        }
    }

    fn log(&self) -> &Log {
        &LOG
    }

    fn crash_guard(&self) -> &'static CrashGuard {
        &CRASH_GUARD
    }

    fn trace(&self) -> &TraceRing {
        &TRACE
    }

    fn boot(&self) -> &BootView {
        &self.boot
    }

    fn boot_inputs(&self) -> &BootInputs {
        &self.inputs
    }

    fn cpu(&self, view: &mut CpuView) {
        let now = clock::now();
        *view = CpuView {
            vendor: cpu::vendor(),
            brand: cpu::brand(),
            microcode_revision: cpu::microcode_revision(),
            cores_present: self.cores_present,
            clock_hz: clock::hz(),
            clock_source: clock::calibration_source(),
            timer: apic::timer_name(),
            features: cpu::features(),
            cores: Vec::new(),
        };

        for index in 0..self.cores_present {
            let Some(local) = core_local::for_core(index) else {
                return;
            };
            let used = sched::core_usage(index, now);
            let row = CoreView {
                index,
                apic_id: local.apic_id.load(Relaxed),
                is_online: local.is_online.load(Acquire),
                busy: used.busy,
                idle: used.idle,
                interrupts: local.interrupts.load(Relaxed),
                switches: used.switches,
                ready: used.ready,
            };
            // Cannot fail: the list has the same capacity as `core_local`.
            let _ = view.cores.push(row);
        }
    }

    fn interrupts(&self, view: &mut InterruptsView) {
        interrupts::fill_view(view);
    }

    fn memory(&self, view: &mut MemoryView) {
        memory::fill_view(view);
    }

    fn heap_free_bytes(&self) -> u64 {
        memory::heap::free_bytes()
    }

    fn reserve_heap(&mut self, bytes: u64) {
        memory::heap::set_reserved_bytes(bytes);
    }

    fn threads(&self, view: &mut ThreadsView) {
        sched::view(view, clock::now());
    }

    fn usages(&self, visit: &mut dyn FnMut(&Usage)) {
        memory::visit_usages(visit);
        serial::visit_usages(visit);
        visit(&screen::usage());
        if let Some(devices) = &self.devices {
            devices.visit_usages(visit);
        }
    }

    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        self.devices.as_mut()?.network_port(index)
    }

    fn poll_devices(&mut self, now: Instant) {
        clock::refine_when_due();
        if let Some(devices) = &mut self.devices {
            devices.poll(now);
        }
    }

    fn on_pause(&mut self, pause: Pause) {
        if let Some(devices) = &mut self.devices {
            devices.on_pause(pause);
        }
    }

    fn are_devices_started(&self) -> bool {
        self.devices.as_ref().is_none_or(Devices::is_scan_complete)
    }

    fn prepare_sleep(&mut self, now: Instant) -> bool {
        let devices = self.devices.as_mut();
        devices.is_some_and(|devices| devices.prepare_sleep(now))
    }

    fn next_device_deadline(&self, now: Instant) -> Option<Instant> {
        self.devices.as_ref()?.next_deadline(now)
    }

    fn devices(&self, view: &mut DevicesView) {
        match &self.devices {
            Some(devices) => devices.fill_view(view),
            None => *view = DevicesView::default(),
        }
    }

    fn reset_device(&mut self, address: PciAddress) -> Result<(), ResetError> {
        let now = clock::now();
        let devices = self.devices.as_mut();
        devices.map_or(Err(ResetError::NoSuchDevice), |devices| {
            devices.reset(address, now)
        })
    }

    fn start_job(&mut self, job: Job) -> Result<(), Full> {
        sched::jobs::start(job)
    }

    fn take_finished_job(&mut self) -> Option<FinishedJob> {
        sched::jobs::take_finished()
    }

    fn start_poller(&mut self, rank: usize, poll: PollFn) -> Result<(), &'static str> {
        sched::pollers::start(rank, poll)
    }

    fn check_virtualization(&self) -> Result<(), &'static str> {
        rayos_platform::arch::vcpu::check_support()
    }

    fn virtual_processor(
        &mut self,
        memory: &mut GuestMemory,
    ) -> Result<Box<dyn VirtualProcessor>, &'static str> {
        sched::guests::create_vcpu(memory)
    }

    fn profiler(&self) -> Option<&dyn Profiler> {
        Some(&sched::sampling::Sampler)
    }

    fn real_time(&self) -> Option<&'static dyn RealTimeCores> {
        Some(&sched::real_time::MachineCores)
    }

    fn take_sensors(&mut self) -> Sensors {
        let mut sensors = rayos_platform::arch::sensors::read();
        if let (None, Some(devices)) = (sensors.thermal_margin, &self.devices) {
            sensors.thermal_margin = devices.thermal_margin();
        }
        sensors
    }

    fn take_power_button(&mut self) -> bool {
        power::take_button_press()
    }

    fn power(&mut self, action: PowerAction) {
        serial::flush();
        // A reset may cut the disks' power too, and SSDs count it as an unsafe shutdown.
        if let Some(devices) = &mut self.devices {
            devices.shut_down(&mut clock::now);
        }
        if let Some(port) = &mut self.tpm {
            // Proceed even if the TPM does not respond.
            let _ = rayos_tpm::shut_down(&mut **port, &mut clock::now);
        }
        delete_panic_variable();
        match action {
            PowerAction::Reboot => power::reboot(),
            PowerAction::PowerOff => power::power_off(),
        }
    }

    fn debug(&mut self, action: DebugAction) {
        crate::failure::inject_failure(action);
    }

    fn start_self_test(&mut self, test: SelfTest) -> Result<(), SelfTestError> {
        sched::selftest::start(test)
    }

    fn self_test(&self) -> SelfTestView {
        sched::selftest::view()
    }

    fn start_core_test(&mut self) -> Result<(), SelfTestError> {
        sched::core_test::start()
    }

    fn core_test_results(&self) -> Option<alloc::vec::Vec<CoreTestResult>> {
        sched::core_test::results()
    }
}
