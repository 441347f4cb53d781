//! Profiles: what the cores did, as counted call stacks.
//!
//! Limits: `PROFILES_MAX` profiles in a sixteenth of the heap; the oldest make room.

mod commands;
mod comparing;
mod heap;
mod names;
pub(super) mod pprof;
mod rule;
mod tree;
mod waits;

pub use rule::Rule;

use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use names::Names;
use rayos_base::limits::SAMPLE_FRAMES_MAX;
use rayos_base::metric::Usage;
use rayos_base::profiler::Profiler;
use rayos_base::time::{Duration, Instant};
use tree::{CallTree, Node};

limits! {
    /// Profiles in memory: three hours, if one of 20 s is kept after the other.
    PROFILES_MAX = 512;
    /// Different calls of one profile; a busy node has some hundred.
    PROFILE_NODES_MAX = 8 * 1024;
}

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS, heap::ROWS],
    limits: &[OWN],
    routes: &[commands::PPROF_ROUTE],
    ..Entry::of(|around| Box::new(Profiles::new(around)))
};

/// Samples a second of each core, unless somebody wants another number.
const RATE: u64 = 100;
/// How long a profile is that nobody has started: 2000 samples of a busy core.
const SLICE: Duration = Duration::from_secs(20);
/// Samples are fetched when a core may have so many, long before its memory for them is full.
const SAMPLES_A_LOOK: u64 = 100;
/// Which part of the heap profiles may fill.
const HEAP_SHARE: u64 = 16;

#[derive(Clone)]
pub struct Profile {
    /// Counts all profiles since boot.
    pub number: u64,
    /// Why it was kept.
    pub reason: &'static str,
    pub rate: u64,
    pub start: Instant,
    pub end: Instant,
    /// Of all cores together, in that time.
    pub busy: Duration,
    pub cores: u64,
    /// Samples that found no room.
    pub lost: u64,
    pub tree: CallTree,
}

/// The profile that grows.
struct Running {
    profile: Profile,
    /// `None` until somebody stops it.
    until: Option<Instant>,
    /// When samples are fetched next.
    due: Instant,
    /// `None` if a person has started it.
    rule: Option<Rule>,
    before: Before,
}

/// What had been counted when the profile began.
struct Before {
    busy: Duration,
    lost: u64,
    slow_ticks: u64,
}

pub struct Profiles {
    running: Option<Running>,
    /// Oldest first.
    kept: VecDeque<Rc<Profile>>,
    count: u64,
    bytes_max: u64,
    /// Which profiles are kept though nobody has asked for them.
    rule: Option<Rule>,
}

impl Profile {
    /// The memory that it takes.
    fn bytes(&self) -> u64 {
        (size_of::<Self>() + self.tree.nodes.capacity() * size_of::<Node>()) as u64
    }
}

impl Profiles {
    fn new(around: &Around) -> Self {
        Self {
            running: None,
            kept: VecDeque::new(),
            count: 0,
            bytes_max: around.memory().heap_bytes / HEAP_SHARE,
            rule: around
                .boot()
                .config
                .is_observed_fully
                .then_some(Rule::Always),
        }
    }

    /// Begins a profile, which ends what runs by itself.
    fn start(&mut self, around: &Around, rate: u64, lasts: Option<Duration>, rule: Option<Rule>) {
        let Some(profiler) = around.machine.profiler() else {
            return;
        };
        self.end(around);
        profiler.stop();
        // What is left of before belongs to nobody.
        while profiler.take(&mut [0; SAMPLE_FRAMES_MAX]).is_some() {}
        let now = around.now();
        self.count += 1;
        self.running = Some(Running {
            profile: Profile {
                number: self.count,
                reason: "started",
                rate,
                start: now,
                end: now,
                busy: Duration::ZERO,
                cores: cores(around).0,
                lost: 0,
                tree: CallTree::default(),
            },
            until: lasts.map(|lasts| now + lasts),
            due: now + look_period(rate),
            rule,
            before: Before {
                busy: cores(around).1,
                lost: profiler.taken().lost,
                slow_ticks: around.tick.overruns(),
            },
        });
        profiler.start(rate);
    }

    /// Ends the profile that runs, and keeps it if somebody wants it.
    fn end(&mut self, around: &Around) {
        let Some(profiler) = around.machine.profiler() else {
            return;
        };
        if let Some(running) = &mut self.running {
            running.look(around, profiler);
        }
        let Some(mut running) = self.running.take() else {
            return;
        };
        profiler.stop();
        if let Some(rule) = running.rule {
            let slow_ticks = around.tick.overruns() - running.before.slow_ticks;
            match rule.reason(&running.profile, slow_ticks) {
                Some(reason) => running.profile.reason = reason,
                None => return self.count -= 1,
            }
        }
        running.profile.tree.nodes.shrink_to_fit();
        self.keep(running.profile);
    }

    fn keep(&mut self, profile: Profile) {
        self.kept.push_back(Rc::new(profile));
        while self.kept.len() > PROFILES_MAX || self.bytes() > self.bytes_max {
            self.kept.pop_front();
        }
    }

    fn bytes(&self) -> u64 {
        self.kept.iter().map(|profile| profile.bytes()).sum()
    }

    /// The profile of that number, or the newest; one that has just begun gives way to those before it.
    fn find(&self, number: Option<u64>) -> Option<Rc<Profile>> {
        let running = self.running.iter().map(|running| &running.profile);
        let mut kept = self.kept.iter().rev();
        match number {
            Some(number) => {
                let mut running = running.filter(|it| it.number == number);
                let running = running.next().map(|it| Rc::new(it.clone()));
                running.or_else(|| kept.find(|it| it.number == number).cloned())
            }
            None => {
                let running = running.map(|it| Rc::new(it.clone())).next();
                let newest = running.clone().filter(|it| it.tree.samples > 0);
                newest.or_else(|| kept.next().cloned()).or(running)
            }
        }
    }
}

impl Running {
    /// Counts the samples that have come.
    fn look(&mut self, around: &Around, profiler: &dyn Profiler) {
        let now = around.now();
        let names = Names(profiler.names().ok());
        let mut frames = [0; SAMPLE_FRAMES_MAX];
        while let Some(count) = profiler.take(&mut frames) {
            let outermost_first = frames[..count].iter().rev();
            let functions = outermost_first.map(|frame| names.function_at(*frame));
            self.profile.tree.add(functions);
        }
        let busy = cores(around).1.as_nanos();
        let before = self.before.busy.as_nanos();
        self.profile.busy = Duration::from_nanos(busy.saturating_sub(before));
        self.profile.lost = profiler.taken().lost - self.before.lost;
        self.profile.end = now;
        self.due = now + look_period(self.profile.rate);
    }
}

/// How many cores run, and how long they have been busy.
fn cores(around: &Around) -> (u64, Duration) {
    let cpu = around.cpu();
    let online = cpu.cores.iter().filter(|core| core.is_online);
    online.fold((0, Duration::ZERO), |(count, busy), core| {
        (count + 1, busy.plus(core.busy))
    })
}

fn look_period(rate: u64) -> Duration {
    Duration::from_nanos(SAMPLES_A_LOOK * 1_000_000_000 / rate)
}

impl Subsystem for Profiles {
    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        if let Some(running) = &mut self.running
            && let Some(profiler) = around.machine.profiler()
            && running.due <= now
        {
            running.look(around, profiler);
        }
        let until = self.running.as_ref().and_then(|running| running.until);
        if until.is_some_and(|until| until <= now) {
            self.end(around);
        }
        if self.running.is_none() && self.rule.is_some() {
            self.start(around, RATE, Some(SLICE), self.rule);
        }
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        let running = self.running.as_ref()?;
        running.until.into_iter().chain([running.due]).min()
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        true
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(PROFILES_MAX, used: self.kept.len()).ring());
        let running = self.running.iter().map(|it| it.profile.tree.nodes.len());
        visit(&usage!(PROFILE_NODES_MAX, used: running.sum::<usize>()));
    }
}
