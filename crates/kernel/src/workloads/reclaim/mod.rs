//! Memory reclaim: compresses cold pages, compacts frames, shrinks the heap.
//!
//! Reclaiming means visiting every page, which takes too long for the control loop. So this module only decides when to
//! reclaim, and the platform's memory code does the work in a series of short jobs.
//!
//! Terms:
//! - A *pass* visits the memory of the compiled WebAssembly programs, and then that of each virtual machine.
//! - A *sweep* is one job of a pass. It returns the position at which the next sweep continues.
//! - A page is *cold* once a number of passes, which the `ReclaimPolicy` sets, have found it unused.

mod commands;

pub(crate) use self::commands::defragment;

use super::containers::Containers;
use super::vm::Guests;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use core::fmt;
use rayos_base::job::JobOptions;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::memory_settings::CompressionLevel;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::compression;
use rayos_platform::memory::control::control;
use rayos_platform::memory::sweep::{SweepMode, SweepProgress};
use rayos_platform::memory::view::MemoryView;

uses!(Reclaim: Containers, Guests);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    controllers: &[commands::CompressConfig::CONTROLLER],
    ..SubsystemEntry::with_constructor(|cx| Box::new(Reclaim::new(cx)))
};

const JOB: JobOptions = JobOptions::normal(Duration::from_millis(5));
/// Delay before the heap is shrunk, so that a repeated burst of allocations finds its memory still mapped.
const SHRINK_AFTER: Duration = Duration::from_secs(1);

const POLICY_VALUE_MAX: u64 = 86_400;
const DEFAULT_PERCENT: u64 = 85;
const DEFAULT_SECONDS: u64 = 60;
/// With the `Demand` policy, a pass compresses pages only while the node has less free memory than this.
const DEMAND_BYTES: u64 = 4 << 20;

pub(crate) struct Reclaim {
    level: CompressionLevel,
    policy: ReclaimPolicy,
    overcommit_percent: u64,
    /// When the policy is next evaluated.
    due: Option<Instant>,
    shrinks_at: Option<Instant>,
    pass: Option<Pass>,
    cursor: SweepCursor,
}

/// Where the next step starts, as an owner and a position in that owner's memory.
#[derive(Clone, Copy, Default)]
struct SweepCursor {
    /// Owner 0 stands for all compiled WebAssembly programs, and owner `n + 1` for the running VM with index `n`.
    owner: usize,
    position: u64,
}

struct Pass {
    goal: SweepMode,
    job: Option<Receiver<SweepProgress>>,
    sum: SweepProgress,
    /// Where to send the result. `None` if the pass was started by the policy instead of a command.
    reply: Option<Sender<SweepProgress>>,
}

impl Pass {
    fn new(goal: SweepMode, reply: Option<Sender<SweepProgress>>) -> Self {
        Self {
            goal,
            job: None,
            sum: SweepProgress::default(),
            reply,
        }
    }
}

impl Reclaim {
    fn new(cx: &mut KernelContext) -> Self {
        let settings = cx.boot_view().config.memory;
        let mut reclaim = Self {
            level: settings.compression,
            policy: ReclaimPolicy::DEFAULT,
            overcommit_percent: settings.overcommit_percent,
            due: None,
            shrinks_at: None,
            pass: None,
            cursor: SweepCursor::default(),
        };
        reclaim.on_settings(cx);
        reclaim
    }

    fn on_settings(&mut self, cx: &mut KernelContext) {
        let Ok(control) = control() else {
            return;
        };
        let is_on = self.level != CompressionLevel::None;
        (control.set_compressing)(is_on);
        self.due = is_on.then(|| cx.now() + self.policy.period());
        if self.pass.as_ref().is_some_and(|pass| pass.reply.is_none()) {
            self.pass = None;
        }
        cx.get_mut::<Containers>().memory.overcommit_percent = if is_on {
            self.overcommit_percent as usize
        } else {
            100
        };
    }

    /// Begins a pass over all pages for a command.
    fn begin(&mut self, goal: SweepMode, reply: Sender<SweepProgress>) -> Result<(), &'static str> {
        control()?;
        if self.pass.as_ref().is_some_and(|pass| pass.reply.is_some()) {
            return Err("another command is compressing or moving pages; try again");
        }
        self.pass = Some(Pass::new(goal, Some(reply)));
        self.cursor = SweepCursor::default();
        Ok(())
    }

    /// Advances the pass and returns it, or returns `None` if the pass has finished.
    fn advance(&mut self, cx: &mut KernelContext, mut pass: Pass) -> Option<Pass> {
        if let Some(job) = pass.job.take_if(|job| job.is_ready()) {
            let swept = job.try_recv()?.ok()?;
            pass.sum.scanned += swept.scanned;
            pass.sum.done += swept.done;
            if let Some(next) = swept.next {
                self.cursor.position = next;
            } else {
                self.cursor.owner += 1;
                self.cursor.position = 0;
            }
        }

        if pass.job.is_some() || !cx.jobs.has_capacity() {
            return Some(pass);
        }
        let is_wanted = match &pass.reply {
            Some(reply) => !reply.is_closed(),
            None => self.policy.should_compress(&cx.memory()),
        };
        if !is_wanted {
            return None;
        }

        let goal = pass.goal;
        let SweepCursor { owner, position } = self.cursor;
        let job = if owner == 0 {
            let sweep = control().ok()?.sweep;
            cx.start_job(JOB, move || sweep(goal, position))
        } else if let Some(sweep) = cx.get::<Guests>().sweep_job(owner - 1) {
            cx.start_job(JOB, move || sweep(goal, position))
        } else {
            self.cursor = SweepCursor::default();
            if let Some(reply) = pass.reply {
                reply.send(pass.sum);
            }
            return None;
        };
        pass.job = Some(job.ok()?);
        Some(pass)
    }
}

impl Subsystem for Reclaim {
    fn step(&mut self, cx: &mut KernelContext) {
        if let Ok(control) = control()
            && (self.shrinks_at.is_some() || (control.has_surplus)())
        {
            let now = cx.now();
            let shrinks_at = *self.shrinks_at.get_or_insert(now + SHRINK_AFTER);
            if shrinks_at <= now {
                self.shrinks_at = None;
                if (control.has_surplus)() && cx.jobs.has_capacity() {
                    drop(cx.start_job(JOB, control.shrink_heap));
                }
            }
        }
        if self.pass.is_none() && self.due.is_some_and(|due| due <= cx.now()) {
            let goal = SweepMode::Compress {
                level: self.level,
                age: self.policy.cold_age(),
            };
            self.pass = Some(Pass::new(goal, None));
        }
        if let Some(pass) = self.pass.take() {
            self.pass = self.advance(cx, pass);
            if self.due.is_some() {
                self.due = Some(cx.now() + self.policy.period());
            }
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let sweep = match &self.pass {
            Some(pass) => (pass.job.is_none() && cx.jobs.has_capacity()).then_some(Instant::ZERO),
            None => self.due,
        };
        sweep.into_iter().chain(self.shrinks_at).min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.pass.is_none()
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        if let Some(statistics) = compression::statistics() {
            statistics.counters.visit(&[], visit);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReclaimPolicy {
    /// Compresses pages while more than this percentage of memory is in use.
    Threshold(u64),
    /// Compresses pages that have been unused for this many seconds.
    Time(u64),
    /// Compresses pages only when memory has run out.
    Demand,
}

impl ReclaimPolicy {
    pub(crate) const DEFAULT: Self = Self::Threshold(DEFAULT_PERCENT);
    pub(crate) const NAMES: [&str; 3] = ["threshold", "time", "demand"];

    /// Parses a name and an optional value, as in `time 30`.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        const USAGE: &str = "expected threshold [PERCENT], time [SECONDS] or demand";
        let (name, value) = match text.split_once(' ') {
            Some((name, value)) => (name, Some(value.parse().map_err(|_| USAGE)?)),
            None => (text, None),
        };
        match (name, value) {
            (_, Some(value)) if !(1..=POLICY_VALUE_MAX).contains(&value) => Err(USAGE),
            ("threshold", Some(100..)) => Err("the threshold is a percentage below 100"),
            ("threshold", _) => Ok(Self::Threshold(value.unwrap_or(DEFAULT_PERCENT))),
            ("time", _) => Ok(Self::Time(value.unwrap_or(DEFAULT_SECONDS))),
            ("demand", None) => Ok(Self::Demand),
            ("demand", Some(_)) => Err("the policy demand takes no value"),
            _ => Err(USAGE),
        }
    }

    /// The number of passes that must find a page unused before it is cold.
    pub(crate) const fn cold_age(self) -> u64 {
        match self {
            Self::Time(_) => 4,
            Self::Threshold(_) => 2,
            Self::Demand => 1,
        }
    }

    /// The pause between two passes.
    pub(crate) const fn period(self) -> Duration {
        match self {
            Self::Time(seconds) => Duration::from_millis(seconds * 1000 / self.cold_age()),
            _ => Duration::from_secs(1),
        }
    }

    pub(crate) const fn should_compress(self, memory: &MemoryView) -> bool {
        match self {
            Self::Threshold(percent) => {
                memory.free_bytes * 100 < memory.total_bytes * (100 - percent)
            }
            Self::Time(_) => true,
            Self::Demand => memory.free_bytes < DEMAND_BYTES,
        }
    }
}

impl fmt::Display for ReclaimPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Threshold(percent) => write!(f, "threshold {percent}%"),
            Self::Time(seconds) => write!(f, "time {seconds} s"),
            Self::Demand => f.write_str("demand"),
        }
    }
}
