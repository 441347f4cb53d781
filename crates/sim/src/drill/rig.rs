//! Runs one kernel with a fault whose severity follows a curve over time.
//!
//! Container memory and file space really run out. The other faults come from the simulated hardware, and count as
//! failures where their curve ends.
//!
//! The benign curves are meant to be hard to classify: some begin exactly like failures.

use super::programs::{self, PAGES_MAX};
use crate::peer::Peer;
use crate::segment::{Faults, Segment};
use crate::{DiskFaults, DiskMode, DiskSettings, Settings, World};
use rayos_anomaly::health::signals::{ModelFamily, Signal};
use rayos_anomaly::health::watch::SignalFeatures;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::measurement::Value;
use rayos_base::prng::Prng;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_block::{IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};
use rayos_kernel::foresight::Foresight;
use rayos_kernel::foresight::health::signals::{FAILED_PER_MILLE_LIMIT, HEAT_RANGE, LATENCY_LIMIT};
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_kernel::workloads::containers::Containers;
use smoltcp::iface::SocketHandle;
use std::net::SocketAddr;

const MEMORY_BYTES: u64 = 2 << 30;
/// Time after which a hung disk counts as failed.
const HANG_SECONDS: u64 = 60;
/// Extra run time, because a resource may really run out slightly after its curve ends.
const OVERTIME_SECONDS: u64 = 30;

/// Delay before a curve begins, so that the node sees a baseline.
const QUIET_SECONDS: u64 = 60;
/// Time that a benign run continues after its curve.
const AFTER_SECONDS: u64 = 300;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DrillFault {
    ContainerLeak,
    KernelLeak,
    Files,
    /// Like `Files`, but the space is filled with unused images.
    Images,
    Heat,
    SlowDisk,
    DiskErrors,
    PacketLoss,
    /// The disk hangs without warning.
    HungDisk,
}

impl DrillFault {
    pub const fn signal(self) -> Signal {
        match self {
            Self::ContainerLeak => Signal::ContainerMemory,
            Self::KernelLeak => Signal::Memory,
            Self::Files | Self::Images => Signal::FileSpace,
            Self::Heat => Signal::Heat,
            Self::SlowDisk => Signal::DiskLatency,
            Self::DiskErrors => Signal::DiskErrors,
            Self::PacketLoss => Signal::Retransmits,
            Self::HungDisk => Signal::DiskStall,
        }
    }

    const fn runs_out(self) -> bool {
        matches!(self, Self::ContainerLeak | Self::Files | Self::Images)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct DrillPlan {
    pub fault: DrillFault,
    pub form: CurveShape,
    pub seed: u64,
    /// The value of the setting `recover`.
    pub recover: &'static str,
    /// Whether resetting the device clears the fault.
    pub is_curable: bool,
}

/// The record of one run. All times are in seconds since the curve began.
#[derive(Default)]
pub struct DrillRecord {
    pub seconds: u64,
    pub has_failed: bool,
    pub warnings: Vec<(u64, Signal)>,
    /// The prediction features of the signal that the fault affects, each with its time.
    pub features: Vec<(u64, SignalFeatures)>,
    pub attempts: u64,
}

struct Rig {
    world: World,
    plan: DrillPlan,
    curve: SeverityCurve,
    prng: Prng,
    segment: Segment,
    readers: DiskReaders,
    echo_clients: Option<EchoClients>,
    /// The number of files or images that the drill has written and not removed.
    file_count: u64,
    file_bytes: u64,
}

/// Boots a node, optionally with a formatted disk. The node collects only the metrics that failure prediction needs.
pub fn boot_node(
    seed: u64,
    settings: &str,
    segment: Option<&Segment>,
    is_formatted: bool,
) -> World {
    let plain = DiskSettings {
        requests_max: 64,
        ..DiskSettings::default()
    };
    let mut world = World::single(Settings {
        seed,
        memory_bytes: MEMORY_BYTES,
        command_line: format!("shell=framed observe=off ip=10.77.0.1/24 services=echo {settings}"),
        segments: segment.cloned().into_iter().collect(),
        disks: vec![if is_formatted {
            DiskSettings::ssd(24)
        } else {
            plain
        }],
        ..Settings::default()
    });
    world.machine(0).hardware.labels = vec!["disk0", "eth0"];
    world.run_for(Duration::from_secs(1));
    if is_formatted {
        world.format_disk(0, "disk0");
        world.run_for(Duration::from_secs(1));
    }
    world
}

pub fn start_container(world: &mut World, name: &str, program: &[u8]) -> Result<(), String> {
    world.put_file(0, &format!("{name}.wasm"), program)?;
    world.exec_ok(
        0,
        &format!("containers run {name}.wasm --memory 8M --restart always"),
    );
    Ok(())
}

/// Counts the programs that have ended with an error.
pub fn crash_count(world: &mut World) -> u64 {
    let mut crashes = 0;
    world.kernel(0).cx().visit_without_limits(&mut |it| {
        if let ("containers_failed", Value::Counter(count)) = (it.name, it.value) {
            crashes = count;
        }
    });
    crashes
}

pub fn foresight(world: &mut World) -> &Foresight {
    world.kernel(0).cx().get()
}

pub fn run(plan: DrillPlan) -> Result<DrillRecord, String> {
    let mut rig = Rig::new(plan)?;
    let began = rig.world.now();
    let mut record = DrillRecord::default();
    let overtime = match plan.fault {
        DrillFault::HungDisk => HANG_SECONDS,
        fault => OVERTIME_SECONDS * u64::from(fault.runs_out()),
    };

    let mut samples = 0;
    while record.seconds < rig.curve.duration_seconds() + overtime && !record.has_failed {
        record.has_failed = !rig.inject(record.seconds)?;
        record.seconds += 1;
        rig.run_until(began + Duration::from_secs(record.seconds));

        let own = foresight(&mut rig.world);
        let is_new = std::mem::replace(&mut samples, own.predictor.counters.samples) != samples;
        let mut watches = own.health.watches.iter();
        let watch = watches.find(|it| is_new && it.key.signal == plan.fault.signal());
        record
            .features
            .extend(watch.and_then(|it| Some((record.seconds, it.trend.features()?))));
    }

    record.has_failed |= plan.form.is_failing() && !plan.fault.runs_out() && !rig.is_cured();
    let own = foresight(&mut rig.world);
    let warnings = own.health.history.iter();
    record.warnings = warnings
        .map(|it| {
            (
                it.began.since(began).as_millis().div_ceil(1000),
                it.key.signal,
            )
        })
        .collect();
    record.attempts = own.recovery.counters.attempts;
    Ok(record)
}

impl Rig {
    fn new(plan: DrillPlan) -> Result<Self, String> {
        let DrillPlan { fault, seed, .. } = plan;
        let mut prng = Prng::new(seed);
        let is_hard = fault.signal().family() == Some(ModelFamily::Filling);
        let curve = SeverityCurve::random(plan.form, is_hard, &mut prng);

        let segment = Segment::new(seed);
        let cable = (fault == DrillFault::PacketLoss).then_some(&segment);
        let mut world = boot_node(
            seed,
            &format!("recover={}", plan.recover),
            cable,
            fault.runs_out(),
        );

        // Let the node observe its memory while it is all free, as it does after a real boot.
        world.run_for(Duration::from_secs(5));
        if fault == DrillFault::ContainerLeak {
            let pages = |second| (curve.level_at(second) * (PAGES_MAX + 1) as f64 + 1e-6) as u64;
            let program =
                programs::leaking_program((0..=curve.duration_seconds()).map(pages), 1000)?;
            start_container(&mut world, "grow", &program)?;
        }

        Ok(Self {
            echo_clients: cable.map(|segment| EchoClients::new(segment, seed, 8 + prng.below(8))),
            readers: DiskReaders::new(5 + prng.below(25)),
            file_bytes: (40 + prng.below(60)) << 10,
            file_count: 0,
            world,
            plan,
            curve,
            prng,
            segment,
        })
    }

    fn is_cured(&mut self) -> bool {
        self.plan.is_curable && self.world.machine(0).hardware.resets > 0
    }

    /// Returns a random value between -1 and 1.
    fn noise(&mut self) -> f64 {
        self.prng.below(2001) as f64 / 1000.0 - 1.0
    }

    /// Sets the fault's severity for the given `second` of the run. Returns `false` if a resource has run out.
    fn inject(&mut self, second: u64) -> Result<bool, String> {
        let level = if self.is_cured() {
            0.0
        } else {
            self.curve.level_at(second)
        };
        let noise = self.noise();
        let mut faults = DiskFaults::default();

        match self.plan.fault {
            DrillFault::ContainerLeak => {
                // A crashed program stays down for a second, so it is enough to check for crashes while the program is
                // down.
                let containers = self.world.kernel(0).cx().get::<Containers>();
                return Ok(
                    containers.table.programs().count() == 1 || crash_count(&mut self.world) == 0
                );
            }
            DrillFault::Files | DrillFault::Images => return self.fill_files(level),
            DrillFault::KernelLeak => {
                let leaked = (level + noise / 200.0) * (MEMORY_BYTES / 8 - (2 << 20)) as f64;
                self.world.machine(0).hardware.leaked_bytes = leaked as u64;
                return Ok(true);
            }
            DrillFault::Heat => {
                let margin = (1.0 - level) * f64::from(HEAT_RANGE) + noise + 0.5;
                self.world.machine(0).hardware.sensors.thermal_margin = Some(margin as u8);
                return Ok(true);
            }
            DrillFault::PacketLoss => {
                // Losing either a segment or its acknowledgement causes a retransmission.
                let loss_one_in =
                    (2000.0 / (level.max(1e-4) * FAILED_PER_MILLE_LIMIT as f64)) as u64;
                self.segment.set_faults(Faults {
                    loss_one_in,
                    ..Faults::default()
                });
                return Ok(true);
            }
            DrillFault::SlowDisk => {
                let nanos = level * (1.0 + noise / 2.0) * LATENCY_LIMIT.as_nanos() as f64;
                faults.slow_sectors.push(0..u64::MAX);
                faults.slower_by = Duration::from_nanos(nanos as u64);
            }
            DrillFault::DiskErrors => {
                faults.failing_per_mille = (level * FAILED_PER_MILLE_LIMIT as f64) as u64
            }
            DrillFault::HungDisk => {
                let is_hung = second >= self.curve.duration_seconds() && !self.is_cured();
                self.world.machine(0).disks[0].set_mode(if is_hung {
                    DiskMode::Silent
                } else {
                    DiskMode::Healthy
                });
            }
        }

        self.world.machine(0).disks[0].set_faults(faults);
        self.readers.read(&mut self.world);
        Ok(true)
    }

    fn fill_files(&mut self, level: f64) -> Result<bool, String> {
        let files = &self.world.kernel(0).cx().get::<Storage>().files;
        let total = files
            .stats()
            .ok_or("the files are not mounted")?
            .total_bytes();
        let wanted = (level * (total / self.file_bytes + 1) as f64 + 1e-6) as u64;

        while self.file_count > wanted {
            self.file_count -= 1;
            self.world
                .exec_ok(0, &format!("rm p{}.bin", self.file_count));
        }

        while self.file_count < wanted {
            let number = self.file_count;
            let is_image = self.plan.fault == DrillFault::Images;
            self.file_count += 1;
            let path = format!("p{}.bin", if is_image { 0 } else { number });

            let is_written = self
                .world
                .put_file(
                    0,
                    &path,
                    &programs::padded_program(number, self.file_bytes)?,
                )
                .is_ok();
            let pull = format!("containers pull {path} build:{number}");
            if !is_written || is_image && !self.world.exec(0, &pull).has_succeeded {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn run_until(&mut self, end: Instant) {
        let span = end.since(self.world.now());
        self.world.wake(0);
        match &mut self.echo_clients {
            Some(echo_clients) => echo_clients.send(&mut self.world, span),
            None => self.world.run_for(span),
        }
    }
}

rayos_base::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum CurveShape {
        Linear => "linear",
        Accelerating => "accelerating",
        /// Rises for a while, pauses, and rises again.
        Stairs => "stairs",
        Steady => "steady",
        /// Jumps up briefly and falls back, repeatedly.
        Bursts => "bursts",
        /// Rises and is cleaned up, again and again.
        Sawtooth => "sawtooth",
        /// Approaches a level below the limit, like a cache warming up.
        Saturating => "ramp that levels off",
        /// Rises like `Linear`, and stops without notice.
        Stopping => "ramp that stops",
    }
}

impl CurveShape {
    pub const FAILING: [Self; 3] = [Self::Linear, Self::Accelerating, Self::Stairs];
    pub const BENIGN: [Self; 5] = [
        Self::Steady,
        Self::Bursts,
        Self::Sawtooth,
        Self::Saturating,
        Self::Stopping,
    ];

    pub fn is_failing(self) -> bool {
        Self::FAILING.contains(&self)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct SeverityCurve {
    pub form: CurveShape,
    base: f64,
    /// The level at which a failing curve causes the failure.
    top: f64,
    /// Duration of the rise, in seconds.
    span: f64,
    /// Period of stairs, bursts and sawtooth, in seconds.
    period: f64,
}

impl SeverityCurve {
    /// Creates a random curve.
    ///
    /// If `is_hard` is set, the failure occurs when the resource is full. Otherwise the level starts near 0, and the
    /// failure occurs at a random level of at least 60%.
    pub fn random(form: CurveShape, is_hard: bool, prng: &mut Prng) -> Self {
        let mut between =
            |low: f64, high: f64| low + (high - low) * prng.below(1000) as f64 / 1000.0;
        let (base, failing, benign) = if is_hard {
            (between(0.05, 0.45), 1.0, between(0.5, 0.95))
        } else {
            (between(0.0, 0.04), between(0.6, 1.2), between(0.15, 0.7))
        };
        Self {
            form,
            base,
            top: if form.is_failing() { failing } else { benign },
            // Log-uniform between 2 and 30 minutes.
            span: 120.0 * 15_f64.powf(between(0.0, 1.0)),
            period: between(40.0, 160.0),
        }
    }

    /// Time until the failure, or the length of a benign run.
    pub fn duration_seconds(&self) -> u64 {
        let after = if self.form.is_failing() {
            0
        } else {
            AFTER_SECONDS
        };
        QUIET_SECONDS + self.span.ceil() as u64 + after
    }

    pub fn level_at(&self, second: u64) -> f64 {
        let time = second.saturating_sub(QUIET_SECONDS) as f64;
        let done = (time / self.span).min(1.0);
        let cycles = time / self.period;
        let share = match self.form {
            CurveShape::Linear | CurveShape::Stopping => done,
            CurveShape::Accelerating => ((3.0 * done).exp() - 1.0) / (3_f64.exp() - 1.0),
            CurveShape::Stairs => {
                let stairs = (self.span / self.period).ceil();
                let at = done * stairs;
                (at.floor() + (2.0 * at.fract() - 1.0).max(0.0)) / stairs
            }
            CurveShape::Steady => 0.0,
            CurveShape::Bursts => f64::from(cycles.fract() > 0.8),
            CurveShape::Sawtooth => (cycles / 2.0).fract(),
            CurveShape::Saturating => 1.0 - (-4.0 * time / self.span).exp(),
        };
        self.base + (self.top - self.base) * share
    }
}

/// Clients that read sectors through the kernel's disk queue.
pub struct DiskReaders {
    count: u64,
    buffers: Vec<Buffer>,
}

impl DiskReaders {
    pub const fn new(count: u64) -> Self {
        Self {
            count,
            buffers: Vec::new(),
        }
    }

    /// Submits a one-sector read for each reader.
    pub fn read(&mut self, world: &mut World) {
        let now = world.now();
        let storage = world.kernel(0).cx().get_mut::<Storage>();
        // Reclaim the buffers of finished reads here, because the kernel drains this queue only after running its own
        // synthetic load.
        self.buffers.extend(
            storage
                .load_completions
                .drain(..)
                .filter_map(|done| done.request.data),
        );

        for number in 0..self.count {
            let fresh = || Buffer::new(vec![0; SECTOR_BYTES].leak(), 0);
            let request = IoRequest {
                disk: 0,
                tag: IoTag {
                    owner: IoOwner::Load,
                    number,
                },
                operation: DiskOperation::Read,
                sector: 2 * number,
                sectors: 1,
                data: Some(self.buffers.pop().unwrap_or_else(fresh)),
                priority: IoPriority::DEFAULT,
                deadline: None,
                tenant: Tenant::KERNEL,
            };
            if let Err((_, request)) = storage.queues.submit(now, request) {
                self.buffers.extend(request.data);
            }
        }
    }
}

/// Clients of the node's echo service.
pub struct EchoClients {
    peer: Peer,
    sockets: Vec<SocketHandle>,
}

impl EchoClients {
    pub fn new(segment: &Segment, seed: u64, count: u64) -> Self {
        let mut peer = Peer::on_lan(segment, seed, 9);
        let echo = SocketAddr::from(([10, 77, 0, 1], 7));
        let sockets = (0..count).map(|_| peer.dial(echo, 4096));
        let sockets = sockets.collect();
        Self { peer, sockets }
    }

    /// Sends one message per client, then runs for `span`.
    pub fn send(&mut self, world: &mut World, span: Duration) {
        for handle in &self.sockets {
            let socket = self.peer.socket(*handle);
            // A socket that is not connected yet, or is blocked, skips this round.
            let _ = socket.recv_slice(&mut [0; 4096]);
            let _ = socket.send_slice(&[0; 64]);
        }
        world.run_with_host(&mut self.peer, span, |_, _| false);
    }
}
