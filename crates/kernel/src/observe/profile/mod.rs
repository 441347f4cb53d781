//! CPU profiles, built from sampled call stacks.
//!
//! Limits: at most `PROFILES_MAX` profiles are kept, using at most a sixteenth of the heap. The oldest are evicted
//! first.

mod commands;
mod heap;
pub(super) mod pprof;
mod rule;
mod tree;

pub(crate) use rule::ProfileTrigger;

use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use rayos_base::limits::SAMPLE_FRAMES_MAX;
use rayos_base::metric::Usage;
use rayos_base::profiler::Profiler;
use rayos_base::time::{Duration, Instant};
use tree::{CallNode, CallTree, Symbolizer};

uses!(Profiles);

limits! {
    /// The maximum number of profiles kept in memory. At 20 seconds each, they cover about three hours.
    PROFILES_MAX = 512;
    /// The maximum number of call tree nodes per profile. A busy machine needs a few hundred.
    PROFILE_NODES_MAX = 8 * 1024;
}

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, heap::COMMANDS],
    limits: &[LIMITS],
    routes: &[commands::PPROF_ROUTE],
    controllers: &[commands::ProfileConfig::CONTROLLER],
    ..SubsystemEntry::with_constructor(|cx| Box::new(Profiles::new(cx)))
};

/// The default number of samples per second on each core.
const RATE_DEFAULT: u64 = 100;
/// The duration of an automatic profile. A busy core takes 2000 samples in this time.
const AUTO_DURATION: Duration = Duration::from_secs(20);
/// The number of samples that a core may take between two drains of its buffer. The buffer holds many more.
const SAMPLES_PER_DRAIN: u64 = 100;
/// Profiles may use at most 1/16 of the heap.
const HEAP_SHARE: u64 = 16;

#[derive(Clone, Default)]
pub(crate) struct Profile {
    /// Sequence number since boot.
    pub number: u64,
    /// Why the profile was retained.
    pub reason: &'static str,
    pub rate: u64,
    pub start: Instant,
    pub end: Instant,
    /// Busy time of all cores during the profile.
    pub busy: Duration,
    pub cores: u64,
    /// Samples dropped because a buffer was full.
    pub lost: u64,
    pub tree: CallTree,
}

/// The profile being recorded.
struct Recording {
    profile: Profile,
    /// When the profile ends, or `None` if it runs until it is stopped.
    until: Option<Instant>,
    /// When samples are fetched next.
    due: Instant,
    /// The rule that decides whether to retain the profile. It is `None` for a manually started profile.
    rule: Option<ProfileTrigger>,
    before: Baseline,
}

/// Counter values at the start of the profile.
struct Baseline {
    busy: Duration,
    lost: u64,
    slow_ticks: u64,
}

pub(crate) struct Profiles {
    running: Option<Recording>,
    /// The retained profiles, oldest first.
    retained: VecDeque<Rc<Profile>>,
    count: u64,
    bytes_max: u64,
    /// The rule for retaining automatic profiles.
    rule: Option<ProfileTrigger>,
}

impl Profile {
    /// The profile's memory use.
    fn bytes(&self) -> u64 {
        (size_of::<Self>() + self.tree.nodes.capacity() * size_of::<CallNode>()) as u64
    }
}

impl Profiles {
    fn new(cx: &KernelContext) -> Self {
        Self {
            running: None,
            retained: VecDeque::new(),
            count: 0,
            bytes_max: cx.memory().heap_bytes / HEAP_SHARE,
            rule: Self::boot_rule(cx),
        }
    }

    fn boot_rule(cx: &KernelContext) -> Option<ProfileTrigger> {
        let config = &cx.boot_view().config;
        config.is_observed_fully.then_some(ProfileTrigger::Always)
    }

    /// Starts a profile, ending the current one.
    fn start(
        &mut self,
        cx: &KernelContext,
        rate: u64,
        duration: Option<Duration>,
        rule: Option<ProfileTrigger>,
    ) {
        let Some(profiler) = cx.machine.profiler() else {
            return;
        };

        self.end(cx);
        profiler.stop();
        // Discard stale samples.
        while profiler.take(&mut [0; SAMPLE_FRAMES_MAX]).is_some() {}

        let now = cx.now();
        self.count += 1;
        self.running = Some(Recording {
            profile: Profile {
                number: self.count,
                reason: "started",
                rate,
                start: now,
                end: now,
                cores: cores(cx).0,
                ..Profile::default()
            },
            until: duration.map(|duration| now + duration),
            due: now + drain_period(rate),
            rule,
            before: Baseline {
                busy: cores(cx).1,
                lost: profiler.stats().lost,
                slow_ticks: cx.tick.overrun_count(),
            },
        });
        profiler.start(rate);
    }

    /// Ends the current profile; retains it if it is manual or matches its rule.
    fn end(&mut self, cx: &KernelContext) {
        let Some(profiler) = cx.machine.profiler() else {
            return;
        };
        let Some(mut running) = self.running.take() else {
            return;
        };
        running.drain(cx, profiler);
        profiler.stop();
        if let Some(rule) = running.rule {
            let slow_ticks = cx.tick.overrun_count() - running.before.slow_ticks;
            match rule.retention_reason(&running.profile, slow_ticks) {
                Some(reason) => running.profile.reason = reason,
                None => return self.count -= 1,
            }
        }
        running.profile.tree.nodes.shrink_to_fit();
        self.keep(running.profile);
    }

    fn keep(&mut self, profile: Profile) {
        self.retained.push_back(Rc::new(profile));
        while self.retained.len() > PROFILES_MAX || self.bytes() > self.bytes_max {
            self.retained.pop_front();
        }
    }

    fn bytes(&self) -> u64 {
        self.retained.iter().map(|profile| profile.bytes()).sum()
    }

    /// Returns the profile with the given number, or by default the newest. If the current profile has no samples yet,
    /// a finished one is preferred.
    fn find(&self, number: Option<u64>) -> Option<Rc<Profile>> {
        let is_wanted = |it: &Profile| number.is_none_or(|number| it.number == number);
        let retained = self.retained.iter().rfind(|it| is_wanted(it));
        match self.running.as_ref().map(|it| &it.profile) {
            Some(it) if is_wanted(it) && (it.tree.samples > 0 || retained.is_none()) => {
                Some(Rc::new(it.clone()))
            }
            _ => retained.cloned(),
        }
    }
}

impl Recording {
    /// Adds the new samples to the profile.
    fn drain(&mut self, cx: &KernelContext, profiler: &dyn Profiler) {
        let now = cx.now();
        let names = Symbolizer(profiler.symbols().ok());
        let mut frames = [0; SAMPLE_FRAMES_MAX];
        while let Some(count) = profiler.take(&mut frames) {
            let outermost_first = frames[..count].iter().rev();
            let functions = outermost_first.map(|frame| names.function_at(*frame));
            self.profile.tree.add(functions);
        }
        let busy = cores(cx).1.as_nanos();
        let before = self.before.busy.as_nanos();
        self.profile.busy = Duration::from_nanos(busy.saturating_sub(before));
        self.profile.lost = profiler.stats().lost - self.before.lost;
        self.profile.end = now;
        self.due = now + drain_period(self.profile.rate);
    }
}

/// The number of online cores and their total busy time.
fn cores(cx: &KernelContext) -> (u64, Duration) {
    let cpu = cx.cpu();
    let online = cpu.cores.iter().filter(|core| core.is_online);
    online.fold((0, Duration::ZERO), |(count, busy), core| {
        (count + 1, busy.saturating_add(core.busy))
    })
}

fn drain_period(rate: u64) -> Duration {
    Duration::from_nanos(SAMPLES_PER_DRAIN * 1_000_000_000 / rate)
}

impl Subsystem for Profiles {
    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if let Some(running) = &mut self.running
            && let Some(profiler) = cx.machine.profiler()
            && running.due <= now
        {
            running.drain(cx, profiler);
        }
        let until = self.running.as_ref().and_then(|running| running.until);
        if until.is_some_and(|until| until <= now) {
            self.end(cx);
        }
        if self.running.is_none() && self.rule.is_some() {
            self.start(cx, RATE_DEFAULT, Some(AUTO_DURATION), self.rule);
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        let running = self.running.as_ref()?;
        running.until.into_iter().chain([running.due]).min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(PROFILES_MAX, used: self.retained.len()).evicting());
        let running = self.running.iter().map(|it| it.profile.tree.nodes.len());
        visit(&usage!(PROFILE_NODES_MAX, used: running.sum::<usize>()));
    }
}
