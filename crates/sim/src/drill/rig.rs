//! One whole kernel with one fault that follows a curve.
//!
//! Container memory and file space really run out. The other faults come from the simulated hardware, and count as
//! failures where their curve ends.

use super::curve::{Curve, Form};
use super::programs::{self, PAGES_MAX};
use super::traffic::{EchoClients, Readers};
use crate::segment::{Faults, Segment};
use crate::{DiskFaults, DiskMode, DiskSettings, Settings, World};
use rayos_base::measurement::Value;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_kernel::foresight::Foresight;
use rayos_kernel::foresight::health::sampler::{FAILED_PER_MILLE_LIMIT, HEAT_RANGE, LATENCY_LIMIT};
use rayos_kernel::foresight::health::signals::{Family, Signal};
use rayos_kernel::foresight::health::trend::Features;
use rayos_kernel::storage::Storage;
use rayos_kernel::workloads::containers::Containers;

const MEMORY_BYTES: u64 = 2 << 30;
/// Time after which a hung disk counts as failed.
const HANG_SECONDS: u64 = 60;
/// Real exhaustion may occur slightly after the curve ends.
const OVERTIME_SECONDS: u64 = 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DrillFault {
    ContainerLeak,
    KernelLeak,
    Files,
    /// Like `Files`, with images that nobody uses.
    Images,
    Heat,
    SlowDisk,
    DiskErrors,
    PacketLoss,
    /// Occurs without warning.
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
pub struct Plan {
    pub fault: DrillFault,
    pub form: Form,
    pub seed: u64,
    /// The value of the setting `recover`.
    pub recover: &'static str,
    /// Whether resetting the device clears the fault.
    pub is_curable: bool,
}

/// All times are seconds since the curve began.
#[derive(Default)]
pub struct Record {
    pub seconds: u64,
    pub has_failed: bool,
    pub warnings: Vec<(u64, Signal)>,
    /// Features of the fault's signal.
    pub features: Vec<(u64, Features)>,
    pub attempts: u64,
}

struct Rig {
    world: World,
    plan: Plan,
    curve: Curve,
    prng: Prng,
    segment: Segment,
    readers: Readers,
    echo_clients: Option<EchoClients>,
    /// Files or images that were written and not removed by the drill, and the size of each.
    file_count: u64,
    file_bytes: u64,
}

/// Creates a node that collects only the metrics that foresight needs, optionally with a formatted disk.
pub fn node(seed: u64, settings: &str, segment: Option<&Segment>, is_formatted: bool) -> World {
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
    world.answer_of(
        0,
        &format!("containers run {name}.wasm --memory 8M --restart always"),
    );
    Ok(())
}

/// Programs that have ended with an error.
pub fn crashes(world: &mut World) -> u64 {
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

pub fn run(plan: Plan) -> Result<Record, String> {
    let mut rig = Rig::new(plan)?;
    let (began, mut record) = (rig.world.now(), Record::default());
    let overtime = match plan.fault {
        DrillFault::HungDisk => HANG_SECONDS,
        fault => OVERTIME_SECONDS * u64::from(fault.runs_out()),
    };
    let mut samples = 0;
    while record.seconds < rig.curve.seconds() + overtime && !record.has_failed {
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
    fn new(plan: Plan) -> Result<Self, String> {
        let Plan { fault, seed, .. } = plan;
        let mut prng = Prng::new(seed);
        let is_hard = fault.signal().family() == Some(Family::Filling);
        let (curve, segment) = (
            Curve::draw(plan.form, is_hard, &mut prng),
            Segment::new(seed),
        );
        let cable = (fault == DrillFault::PacketLoss).then_some(&segment);
        let mut world = node(
            seed,
            &format!("recover={}", plan.recover),
            cable,
            fault.runs_out(),
        );
        // The node sees all of its memory free once, as after every boot.
        world.run_for(Duration::from_secs(5));
        if fault == DrillFault::ContainerLeak {
            let pages = |second| (curve.level(second) * (PAGES_MAX + 1) as f64 + 1e-6) as u64;
            let program = programs::growing((0..=curve.seconds()).map(pages), 1000)?;
            start_container(&mut world, "grow", &program)?;
        }
        Ok(Self {
            echo_clients: cable.map(|segment| EchoClients::new(segment, seed, 8 + prng.below(8))),
            readers: Readers::new(5 + prng.below(25)),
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

    /// From -1 to 1.
    fn noise(&mut self) -> f64 {
        self.prng.below(2001) as f64 / 1000.0 - 1.0
    }

    /// Sets the fault's level for that second; returns false if a resource has run out.
    fn inject(&mut self, second: u64) -> Result<bool, String> {
        let level = if self.is_cured() {
            0.0
        } else {
            self.curve.level(second)
        };
        let noise = self.noise();
        let mut faults = DiskFaults::default();
        match self.plan.fault {
            DrillFault::ContainerLeak => {
                // A crashed program is absent for a second.
                let containers = self.world.kernel(0).cx().get::<Containers>();
                return Ok(
                    containers.table.programs().count() == 1 || crashes(&mut self.world) == 0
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
                // A segment is sent again whether it or its acknowledgement is lost.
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
                let is_hung = second >= self.curve.seconds() && !self.is_cured();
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
                .answer_of(0, &format!("rm p{}.bin", self.file_count));
        }
        while self.file_count < wanted {
            let (number, is_image) = (self.file_count, self.plan.fault == DrillFault::Images);
            self.file_count += 1;
            let path = format!("p{}.bin", if is_image { 0 } else { number });
            let is_written = self
                .world
                .put_file(0, &path, &programs::padded(number, self.file_bytes)?)
                .is_ok();
            let pull = format!("containers pull {path} build:{number}");
            if !is_written || is_image && !self.world.ask(0, &pull).has_succeeded {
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
