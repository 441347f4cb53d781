//! The simulated machine on which a kernel runs on the host.

use crate::boot::{KERNEL_CODE, KERNEL_CONSTANTS, KERNEL_DATA, run_loader};
use crate::disk::{DiskSettings, SimDisk};
use crate::guest::{SimVcpu, VcpuClock, Witness};
use crate::heap::{Heap, uncharged};
use crate::real_time::IdleCores;
use crate::segment::{Segment, SegmentPort};
use crate::tpm::{SimTpm, TpmSettings};
use crate::wire::Wire;
use rayos_base::boot_inputs::{BootInputs, SizedDigest};
use rayos_base::buffer::Buffer;
use rayos_base::console::Console;
use rayos_base::crash_guard::CrashGuard;
use rayos_base::disk::Disk;
use rayos_base::entropy::{Seed, SeedSource};
use rayos_base::fixed::{Full, Text, Vec as FixedVec};
use rayos_base::job::{FinishedJob, Job, JobQueue};
use rayos_base::log::Log;
use rayos_base::machine::{
    CoreTestResult, DebugAction, PowerAction, SelfTest, SelfTestError, SelfTestView,
};
use rayos_base::network_port::NetworkPort;
use rayos_base::prng::Prng;
use rayos_base::sensors::Sensors;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Clock, Duration, Instant};
use rayos_base::token::{self, Token};
use rayos_base::tpm::TpmPort;
use rayos_base::trace::TraceRing;
use rayos_base::virtual_processor::VirtualProcessor;
use rayos_base::wall_time::WallTime;
use rayos_drivers::devices::ResetError;
use rayos_drivers::devices::entry::{DeviceStatus, DeviceView, DevicesView, PortView, UnitView};
use rayos_drivers::devices::health::DiskHealth;
use rayos_drivers::pci::config::PciAddress;
use rayos_kernel::cmdline::{BootView, Config};
use rayos_kernel::sched::view::{ThreadView, ThreadsView};
use rayos_kernel::subsystem::Machine;
use rayos_platform::arch::view::{CoreView, CpuView, FeatureView, InterruptView, InterruptsView};
use rayos_platform::limits::STACK_BYTES;
use rayos_platform::memory::guest::{GuestMemory, PAGE_BYTES};
use rayos_platform::memory::view::{MappingView, MemoryRangeView, MemoryView};
use rayos_realtime::RealTimeCores;
use rayos_tpm::shut_down;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The kernel's heap is this part of a machine's memory.
const HEAP_DIVISOR: u64 = 8;
const NO_VIRTUALIZATION: &str = "this machine cannot run virtual machines";

/// Configuration of a simulated machine.
#[derive(Clone)]
pub struct Settings {
    pub seed: u64,
    /// The machine's only entropy source, if any.
    pub entropy: Option<SeedSource>,
    pub cores: usize,
    pub memory_bytes: u64,
    pub command_line: String,
    /// The settings that a boot loader passes, before those of the command line.
    pub ramdisk: Option<String>,
    pub is_config_signed: bool,
    /// What measured boot takes for the kernel's code.
    pub kernel_code: &'static [u8],
    /// Whether each reboot takes the kernel that the boot state on the first disk names.
    pub has_boot_loader: bool,
    /// What the real-time clock shows at boot; `None` for a machine without one.
    pub rtc: Option<WallTime>,
    /// The kernel knows that any earlier date is wrong.
    pub earliest_time: WallTime,
    /// The rate of the kernel's clock, in percent of the true rate.
    pub clock_percent: u64,
    /// Added to `clock_percent`, in parts per million.
    pub clock_drift_ppm: i64,
    /// A hook that runs while the kernel applies a log entry. It may panic, to simulate a crash there.
    pub failpoint: Option<fn(&[u8])>,
    /// The width of the screen in columns, or `None` if the machine has no screen.
    pub screen_columns: Option<u16>,
    /// The machine gets one network port on each segment.
    pub segments: Vec<Segment>,
    /// A simulated TPM; `None` for a machine without one.
    pub tpm: Option<TpmSettings>,
    /// The machine's disks, at most `DISKS_MAX`.
    pub disks: Vec<DiskSettings>,
    /// Where the machine's [simulated guests](crate::guest) report what they do. With `None`, the machine cannot run
    /// virtual machines.
    pub witness: Option<Witness>,
}

impl Settings {
    /// Returns the settings of a cluster node that has a blank disk, and whose second network card is connected to
    /// `lan`.
    pub fn cluster_node(lan: &Segment, node: u64, settings: &str) -> Self {
        Self {
            seed: node,
            command_line: format!("shell=framed ip=off node={node} {settings}"),
            disks: vec![DiskSettings::ssd(64)],
            segments: vec![Segment::new(node), lan.clone()],
            ..Self::default()
        }
    }

    /// The settings of nodes that bootstrap a cluster together. `settings` applies to each node.
    pub fn founding_nodes(lan: &Segment, nodes: usize, settings: &str) -> Vec<Self> {
        let key = "scenario-key-0123456789abcdef0123";
        let settings = format!("cluster-key={key} founders={nodes} {settings}");
        let node = |node| Self::cluster_node(lan, node, settings.trim_end());
        (1..=nodes as u64).map(node).collect()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            seed: 1,
            entropy: Some(SeedSource::Rdrand),
            cores: 2,
            memory_bytes: 128 << 20,
            command_line: "shell=framed".to_string(),
            ramdisk: None,
            is_config_signed: false,
            kernel_code: KERNEL_CODE,
            has_boot_loader: false,
            rtc: Some(WallTime::EARLIEST_PLAUSIBLE),
            earliest_time: WallTime::from_secs(0),
            clock_percent: 100,
            clock_drift_ppm: 0,
            failpoint: None,
            screen_columns: None,
            segments: Vec::new(),
            tpm: None,
            disks: vec![DiskSettings::default()],
            witness: None,
        }
    }
}

pub struct SimMachine {
    /// The machine's settings. Changes take effect at the next boot.
    pub settings: Settings,
    now: Instant,
    /// The kernel's clock at `now`. Jobs on other cores read it too.
    shared_now: Arc<AtomicU64>,
    prng: Prng,
    pub serial: Wire,
    pub screen: Option<Wire>,
    pub disks: Vec<SimDisk>,
    pub ports: Vec<SegmentPort>,
    pub tpm: Option<SimTpm>,
    pub hardware: Hardware,
    /// Counts what the kernel allocates in its ticks.
    pub heap: Heap,
    workers: SimWorkers,
    log: Box<Log>,
    trace: Box<TraceRing>,
    crash_guard: &'static CrashGuard,
    boot: BootView,
    inputs: BootInputs,
    /// Actions that the kernel requested, in order.
    pub power_actions: Vec<PowerAction>,
    pub debug_actions: Vec<DebugAction>,
}

impl SimMachine {
    pub fn new(settings: Settings) -> Self {
        let mut prng = Prng::new(settings.seed);
        let screen_columns = settings.screen_columns;
        let text = settings.ramdisk.clone().unwrap_or_default() + &settings.command_line;
        let boot = BootView {
            path: "simulated",
            command_line: token::redacted(&text),
            config: Config::parse(&text),
            is_config_signed: settings.is_config_signed,
            framebuffer: None,
            rtc: settings.rtc.map(|time| (Instant::ZERO, time)),
            rtc_century: None,
            earliest_time: settings.earliest_time,
            last_panic: None,
            was_reset_by_watchdog: false,
            missing: missing(&settings),
        };
        let inputs = inputs(&boot, &settings);

        let heap = Heap::default();
        if settings.witness.is_some() {
            let free_bytes = settings.memory_bytes - settings.memory_bytes / HEAP_DIVISOR;
            let frame_count = free_bytes as usize / PAGE_BYTES;
            heap.free_frames().store(frame_count, Relaxed);
        }

        Self {
            now: Instant::ZERO,
            shared_now: Arc::default(),
            serial: Wire::new("serial", None, prng.next_u64()),
            screen: screen_columns
                .map(|columns| Wire::new("screen", Some(columns), prng.next_u64())),
            disks: disks(&settings),
            ports: ports(&settings),
            tpm: tpm(&settings),
            hardware: Hardware::default(),
            heap,
            workers: SimWorkers::new(settings.cores),
            log: Box::new(Log::new()),
            trace: Box::new(TraceRing::new()),
            crash_guard: Box::leak(Box::new(CrashGuard::new(settings.failpoint))),
            boot,
            inputs,
            power_actions: Vec::new(),
            debug_actions: Vec::new(),
            prng,
            settings,
        }
    }

    /// The machine after a reboot, with the same disks and network ports.
    pub fn next_boot(&mut self) -> Self {
        if self.settings.has_boot_loader {
            self.settings.kernel_code = run_loader(&mut self.disks[0]);
        }
        let mut settings = self.settings.clone();
        // Each boot gets different random numbers.
        settings.seed = self.prng.next_u64();
        // New ports would stay on the segments, and get a copy of every broadcast.
        let segments = std::mem::take(&mut settings.segments);
        let mut next = Self::new(settings);
        next.settings.segments = segments;
        next.disks = std::mem::take(&mut self.disks);
        next.tpm = self.tpm.take();
        next.tpm.iter_mut().for_each(SimTpm::restart);
        next.ports = std::mem::take(&mut self.ports);
        next.ports.iter_mut().for_each(SegmentPort::reset);
        next.advance_to(self.now);
        next
    }

    /// Advances the clock and the devices.
    pub fn advance_to(&mut self, now: Instant) {
        self.now = self.now.max(now);
        let reading = u128::from(self.now.as_nanos()) * self.clock_ppm() / 1_000_000;
        self.shared_now.store(reading as u64, Relaxed);
        self.serial.advance(self.now);
        for disk in &mut self.disks {
            disk.advance(self.now);
        }
        for port in &mut self.ports {
            port.advance(self.now);
        }
        if let Some(screen) = &mut self.screen {
            screen.advance(self.now);
        }
    }

    /// The memory that is left for virtual machines.
    pub(crate) fn free_bytes(&self) -> u64 {
        (self.heap.free_frames().load(Relaxed) * PAGE_BYTES) as u64
    }

    /// The rate of the kernel's clock, in millionths of the true rate.
    fn clock_ppm(&self) -> u128 {
        let ppm = self.settings.clock_percent * 10_000;
        ppm.saturating_add_signed(self.settings.clock_drift_ppm)
            .into()
    }

    /// The true time at which the kernel's clock reaches `reading`.
    pub fn true_time(&self, reading: Instant) -> Instant {
        let nanos = (u128::from(reading.as_nanos()) * 1_000_000).div_ceil(self.clock_ppm());
        Instant::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// The time of the next device event.
    pub fn next_event(&self) -> Option<Instant> {
        let screen = self.screen.as_ref().and_then(Wire::next_event);
        let events = [self.serial.next_event(), screen];
        let frames = self.ports.iter().filter_map(SegmentPort::next_event);
        let disks = self.disks.iter().filter_map(SimDisk::next_event);
        events
            .into_iter()
            .flatten()
            .chain(frames)
            .chain(self.workers.next_event())
            .chain(disks)
            .min()
    }
}

/// Creates the TPM. The TPM has its own seed, so that its presence does not change the machine's random numbers.
fn tpm(settings: &Settings) -> Option<SimTpm> {
    let own = settings.tpm.clone()?;
    Some(SimTpm::new(own, !settings.seed))
}

/// Creates the disks. They have their own seeds, as the TPM does.
fn disks(settings: &Settings) -> Vec<SimDisk> {
    let disks = settings.disks.iter().enumerate();
    let seed = |index| settings.seed.rotate_left(8) ^ (index as u64 + 1);
    disks
        .map(|(index, own)| SimDisk::new(index, own.clone(), seed(index)))
        .collect()
}

fn ports(settings: &Settings) -> Vec<SegmentPort> {
    let names = ["eth0", "eth1", "eth2", "eth3"];
    let pairs = names.into_iter().zip(&settings.segments);
    pairs
        .map(|(name, segment)| segment.add_port(name))
        .collect()
}

/// Returns the inputs of measured boot. No image was loaded, so placeholders stand in for its code and data.
fn inputs(boot: &BootView, settings: &Settings) -> BootInputs {
    BootInputs {
        code: [KERNEL_CONSTANTS, settings.kernel_code],
        data: Some(SizedDigest::of(KERNEL_DATA)),
        command_line: SizedDigest::of_settings(settings.command_line.as_bytes()),
        token: boot.config.token.as_ref().map(Token::fingerprint),
        ramdisk: settings
            .ramdisk
            .as_ref()
            .map(|it| SizedDigest::of_settings(it.as_bytes())),
        firmware_log: Box::default(),
    }
}

fn missing(settings: &Settings) -> FixedVec<(&'static str, &'static str), 16> {
    let mut missing = FixedVec::new();
    if settings.screen_columns.is_none() {
        let lack = ("screen", "the simulated machine was made without one");
        let pushed = missing.push(lack).is_ok();
        rayos_base::invariant!(pushed, "a simulated machine lacks too much");
    }
    missing
}

impl Machine for SimMachine {
    fn now(&self) -> Instant {
        Instant::from_nanos(self.shared_now.load(Relaxed))
    }

    fn clock_handle(&self) -> Clock {
        let now = self.shared_now.clone();
        Box::new(move || Instant::from_nanos(now.load(Relaxed)))
    }

    fn set_rtc(&mut self, time: WallTime) {
        let origin_ns = time
            .as_nanos()
            .saturating_sub(self.shared_now.load(Relaxed));
        if let Some(origin) = &mut self.settings.rtc {
            *origin = WallTime::from_nanos(origin_ns);
        }
    }

    fn entropy(&mut self, source: SeedSource) -> Option<Seed> {
        (source == self.settings.entropy?).then(|| {
            let mut seed = Seed::default();
            self.prng.fill(&mut seed);
            seed
        })
    }

    fn console(&mut self, index: usize) -> Option<&mut dyn Console> {
        match index {
            0 => Some(&mut self.serial),
            1 => self
                .screen
                .as_mut()
                .map(|screen| screen as &mut dyn Console),
            _ => None,
        }
    }

    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        let port = self.ports.get_mut(index)?;
        port.is_plugged().then_some(port as &mut dyn NetworkPort)
    }

    fn disk(&mut self, index: usize) -> Option<&mut dyn Disk> {
        let disk = self.disks.get_mut(index)?;
        Some(disk)
    }

    fn tpm(&mut self) -> Option<&mut dyn TpmPort> {
        if !self.boot.config.is_tpm_used {
            return None;
        }
        self.tpm.as_mut().map(|tpm| tpm as &mut dyn TpmPort)
    }

    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        Some(Buffer::new(uncharged(|| vec![0; bytes]).leak(), 0))
    }

    fn log(&self) -> &Log {
        &self.log
    }

    fn crash_guard(&self) -> &'static CrashGuard {
        self.crash_guard
    }

    fn trace(&self) -> &TraceRing {
        &self.trace
    }

    fn boot(&self) -> &BootView {
        &self.boot
    }

    fn boot_inputs(&self) -> &BootInputs {
        &self.inputs
    }

    fn cpu(&self, view: &mut CpuView) {
        *view = CpuView {
            vendor: Text::truncated("simulated"),
            brand: Text::truncated("simulated processor"),
            cores_present: self.settings.cores,
            clock_hz: 1_000_000_000,
            clock_source: "simulated",
            timer: "simulated",
            ..CpuView::default()
        };
        let feature = FeatureView {
            name: "simulated",
            is_offered: true,
            is_enabled: true,
        };
        let _ = view.features.push(feature);
        for index in 0..self.settings.cores {
            // Cores that do not fit are still counted in `cores_present`.
            let _ = view.cores.push(CoreView {
                index,
                apic_id: index as u32,
                is_online: true,
                busy: Duration::ZERO,
                idle: self.now.since(Instant::ZERO),
                interrupts: 0,
                switches: 0,
                ready: 0,
            });
        }
    }

    fn interrupts(&self, view: &mut InterruptsView) {
        view.sources.clear();
        let _ = view.sources.push(InterruptView {
            vector: 0x20,
            source: "simulated",
            line: None,
            core: None,
            count: 0,
        });
    }

    /// Returns the free heap memory. If the heap has no limit, the kernel's allocations are not subtracted.
    fn heap_free_bytes(&self) -> u64 {
        let free = self.heap.available_bytes();
        free.unwrap_or(self.settings.memory_bytes / HEAP_DIVISOR)
            .saturating_sub(self.hardware.leaked_bytes)
    }

    fn reserve_heap(&mut self, bytes: u64) {
        self.heap.set_reserved_bytes(bytes);
    }

    fn memory(&self, view: &mut MemoryView) {
        let total_bytes = self.settings.memory_bytes;
        *view = MemoryView {
            total_bytes,
            free_bytes: match self.settings.witness {
                Some(_) => self.free_bytes(),
                None => total_bytes,
            },
            heap_bytes: total_bytes / HEAP_DIVISOR,
            ..MemoryView::default()
        };
        let _ = view.ranges.push(MemoryRangeView {
            start: 0,
            bytes: total_bytes,
            kind: "simulated",
        });
        let _ = view.mappings.push(MappingView {
            name: "simulated",
            start: 0,
            bytes: total_bytes,
            is_writable: true,
            is_executable: false,
            page_bytes: 4096,
        });
    }

    fn threads(&self, view: &mut ThreadsView) {
        view.threads.clear();
        view.high_water = 1;
        let _ = view.threads.push(ThreadView {
            id: 1,
            name: Text::truncated("simulated"),
            state: "running",
            priority: 1,
            core: 0,
            is_pinned: false,
            run_time: Duration::ZERO,
            switches: 0,
            waited: Duration::ZERO,
            longest_wait: Duration::ZERO,
            stack_bytes: STACK_BYTES as u64,
            stack_high_water_bytes: 0,
        });
    }

    fn real_time(&self) -> Option<&'static dyn RealTimeCores> {
        Some(&IdleCores)
    }

    fn take_sensors(&mut self) -> Sensors {
        self.hardware.sensors
    }

    fn devices(&self, view: &mut DevicesView) {
        self.hardware.fill_view(view);
        let plugged = self.ports.iter().filter(|it| it.is_plugged());
        view.ports = plugged.map(|it| PortView::of(it)).collect();
    }

    fn reset_device(&mut self, address: PciAddress) -> Result<(), ResetError> {
        self.hardware.reset_device(address)
    }

    fn start_job(&mut self, job: Job) -> Result<(), Full> {
        self.workers.start_job(self.now, job)
    }

    fn take_finished_job(&mut self) -> Option<FinishedJob> {
        self.workers.take_finished_job(self.now)
    }

    fn virtual_processor(
        &mut self,
        memory: &mut GuestMemory,
    ) -> Result<Box<dyn VirtualProcessor>, &'static str> {
        let witness = self.settings.witness.clone().ok_or(NO_VIRTUALIZATION)?;
        let clock = VcpuClock {
            job_start_ns: self.shared_now.clone(),
            spent_ns: self.workers.guest_ns.clone(),
        };
        Ok(Box::new(SimVcpu::new(memory, clock, witness)))
    }

    fn check_virtualization(&self) -> Result<(), &'static str> {
        self.settings.witness.is_some().ok_or(NO_VIRTUALIZATION)
    }

    fn power(&mut self, action: PowerAction) {
        let mut now = self.now();
        if let Some(port) = self.tpm() {
            // As on real hardware, time passes while waiting for the TPM.
            let mut later = || {
                now = now + Duration::from_micros(100);
                now
            };
            shut_down(port, &mut later);
        }
        self.power_actions.push(action);
    }

    fn debug(&mut self, action: DebugAction) {
        self.debug_actions.push(action);
    }

    fn start_self_test(&mut self, _: SelfTest) -> Result<(), SelfTestError> {
        Err(SelfTestError::Unsupported)
    }

    fn self_test(&self) -> SelfTestView {
        SelfTestView::default()
    }

    fn start_core_test(&mut self) -> Result<(), SelfTestError> {
        Err(SelfTestError::Unsupported)
    }

    fn core_test_results(&self) -> Option<Vec<CoreTestResult>> {
        Some(Vec::new())
    }
}

#[derive(Default)]
pub struct Hardware {
    pub sensors: Sensors,
    /// Heap bytes lost to a simulated leak.
    pub leaked_bytes: u64,
    /// The labels of the devices that the machine lists and can reset, such as `disk0`.
    pub labels: Vec<&'static str>,
    /// Number of device resets; the drill decides their effect.
    pub resets: u64,
    /// The health that each listed device reports, as a disk does.
    pub disk_health: Option<DiskHealth>,
}

impl Hardware {
    fn devices(&self) -> impl Iterator<Item = (PciAddress, &'static str)> {
        let addresses = (0..).map_while(|device| PciAddress::new(0, device, 0));
        addresses.zip(self.labels.iter().copied())
    }

    pub fn fill_view(&self, view: &mut DevicesView) {
        *view = DevicesView::default();
        for (address, label) in self.devices() {
            view.devices.push(DeviceView {
                address,
                vendor: 0,
                device: 0,
                class: [0; 3],
                description: "simulated",
                driver: "simulated",
                label,
                state: DeviceStatus::Driven,
                reason: Default::default(),
                needs_driver: false,
                since: Instant::ZERO,
                interrupts: "polled",
                interrupts_count: None,
                has_fallen_back: false,
                resets: self.resets,
                errors: 0,
                last_error: "",
                queues: Default::default(),
            });
            if self.disk_health.is_some() {
                view.units.push(UnitView {
                    controller: address.to_string(),
                    label,
                    state: DeviceStatus::Driven,
                    health: self.disk_health,
                    ..UnitView::default()
                });
            }
        }
    }

    pub fn reset_device(&mut self, address: PciAddress) -> Result<(), ResetError> {
        let found = self.devices().find(|it| it.0 == address);
        found.ok_or(ResetError::NoSuchDevice)?;
        self.resets += 1;
        Ok(())
    }
}

pub struct SimWorkers {
    count: usize,
    queue: JobQueue,
    /// The job of each busy core, with its completion time.
    busy: Vec<(Instant, Tenant, FinishedJob)>,
    /// The time that a vCPU has spent in the job that is running.
    guest_ns: Arc<AtomicU64>,
}

impl SimWorkers {
    /// Creates one worker per core. With more than one core, the first is reserved for the control loop.
    pub fn new(cores: usize) -> Self {
        Self {
            count: cores.saturating_sub(1).max(1),
            queue: JobQueue::new(),
            busy: Vec::new(),
            guest_ns: Arc::default(),
        }
    }

    pub fn start_job(&mut self, now: Instant, job: Job) -> Result<(), Full> {
        self.queue.push(job)?;
        self.advance(now);
        Ok(())
    }

    fn advance(&mut self, now: Instant) {
        while self.busy.len() < self.count
            && let Some(job) = self.queue.take_next(|_| true)
        {
            let number = job.number;
            let order = job.options;
            // As on real hardware, a panic terminates only the job.
            let ended = catch_unwind(AssertUnwindSafe(|| job.run(now)));
            let ended = ended.unwrap_or(FinishedJob {
                number,
                started_at: None,
                result: None,
            });

            // A guest that halts gives its core back long before the end of its time slice.
            let cost = match self.guest_ns.swap(0, Relaxed) {
                0 => order.cost,
                nanos => Duration::from_nanos(nanos),
            };
            self.busy.push((now + cost, order.tenant, ended));
        }
    }

    pub fn take_finished_job(&mut self, now: Instant) -> Option<FinishedJob> {
        let index = self.busy.iter().position(|(at, ..)| *at <= now)?;
        let (at, tenant, ended) = self.busy.remove(index);
        self.queue.on_job_finished(tenant);
        self.advance(at);
        Some(ended)
    }

    pub fn next_event(&self) -> Option<Instant> {
        self.busy.iter().map(|(at, ..)| *at).min()
    }
}
