//! Wins memory back: compresses cold pages, compacts frames, shrinks the heap.
//!
//! It decides when; the work is done by `memory`, in one short job after the other. A pass visits the compiled programs
//! and then each virtual machine.

mod commands;
mod policy;

pub use self::commands::defragment;

use self::policy::Policy;
use super::containers::Containers;
use super::vm::Guests;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use rayos_base::job::Order;
use rayos_base::measurement::Visit;
use rayos_base::memory_settings::CompressionLevel;
use rayos_base::oneshot::{Answer, Reply};
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::compression;
use rayos_platform::memory::control::control;
use rayos_platform::memory::sweep::{Aim, Swept};

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS],
    ..Entry::of(|around| Box::new(Reclaim::new(around)))
};

const ORDER: Order = Order::usual(Duration::from_millis(5));
/// A burst that comes again soon finds its memory still mapped.
const SHRINK_AFTER: Duration = Duration::from_secs(1);

pub struct Reclaim {
    level: CompressionLevel,
    policy: Policy,
    overcommit_percent: u64,
    /// When the policy is asked next.
    due: Option<Instant>,
    shrinks_at: Option<Instant>,
    pass: Option<Pass>,
    /// Where the next step begins: 0 for programs or the index of a machine plus 1, and the position there.
    hand: (usize, u64),
}

struct Pass {
    aim: Aim,
    job: Option<Answer<Swept>>,
    sum: Swept,
    /// `None` if the policy has begun it.
    reply: Option<Reply<Swept>>,
}

impl Pass {
    fn new(aim: Aim, reply: Option<Reply<Swept>>) -> Self {
        Self {
            aim,
            job: None,
            sum: Swept::default(),
            reply,
        }
    }
}

impl Reclaim {
    fn new(around: &mut Around) -> Self {
        let settings = around.boot().config.memory;
        let mut reclaim = Self {
            level: settings.compression,
            policy: Policy::USUAL,
            overcommit_percent: settings.overcommit_percent,
            due: None,
            shrinks_at: None,
            pass: None,
            hand: (0, 0),
        };
        reclaim.on_settings(around);
        reclaim
    }

    fn on_settings(&mut self, around: &mut Around) {
        let Ok(control) = control() else {
            return;
        };
        let is_on = self.level != CompressionLevel::None;
        (control.set_compressing)(is_on);
        self.due = is_on.then(|| around.now() + self.policy.period());
        self.pass.take_if(|pass| pass.reply.is_none());
        around.get_mut::<Containers>().overcommit_percent = if is_on {
            self.overcommit_percent as usize
        } else {
            100
        };
    }

    /// Begins a pass over all pages for a command.
    fn begin(&mut self, aim: Aim, reply: Reply<Swept>) -> Result<(), &'static str> {
        control()?;
        if self.pass.as_ref().is_some_and(|pass| pass.reply.is_some()) {
            return Err("another command is compressing or moving pages; try again");
        }
        (self.pass, self.hand) = (Some(Pass::new(aim, Some(reply))), (0, 0));
        Ok(())
    }

    /// Returns the pass unless it is over.
    fn advance(&mut self, around: &mut Around, mut pass: Pass) -> Option<Pass> {
        if let Some(job) = pass.job.take_if(|job| job.has_come()) {
            let swept = job.take()?.ok()?;
            pass.sum.seen += swept.seen;
            pass.sum.done += swept.done;
            self.hand = swept
                .next
                .map_or((self.hand.0 + 1, 0), |next| (self.hand.0, next));
        }
        if pass.job.is_some() || !around.jobs.has_room() {
            return Some(pass);
        }
        let is_wanted = match &pass.reply {
            Some(reply) => !reply.is_abandoned(),
            None => self.policy.is_pressing(&around.memory()),
        };
        let (aim, (owner, from)) = (is_wanted.then_some(pass.aim)?, self.hand);
        let job = match owner
            .checked_sub(1)
            .map(|index| around.get::<Guests>().sweeper(index))
        {
            None => {
                let sweep = control().ok()?.sweep;
                around.start_job(ORDER, move || sweep(aim, from))
            }
            Some(Some(sweep)) => around.start_job(ORDER, move || sweep(aim, from)),
            Some(None) => {
                self.hand = (0, 0);
                pass.reply?.send(pass.sum);
                return None;
            }
        };
        pass.job = Some(job.ok()?);
        Some(pass)
    }
}

impl Subsystem for Reclaim {
    fn step(&mut self, around: &mut Around) {
        if let Ok(control) = control()
            && (self.shrinks_at.is_some() || (control.has_surplus)())
        {
            let now = around.now();
            if *self.shrinks_at.get_or_insert(now + SHRINK_AFTER) <= now {
                self.shrinks_at = None;
                if (control.has_surplus)() && around.jobs.has_room() {
                    drop(around.start_job(ORDER, control.shrink_heap));
                }
            }
        }
        if self.pass.is_none() && self.due.is_some_and(|due| due <= around.now()) {
            let aim = Aim::Compress {
                level: self.level,
                age: self.policy.cold_age(),
            };
            self.pass = Some(Pass::new(aim, None));
        }
        if let Some(pass) = self.pass.take() {
            self.pass = self.advance(around, pass);
            self.due = self.due.map(|_| around.now() + self.policy.period());
        }
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let sweep = match &self.pass {
            Some(pass) => (pass.job.is_none() && around.jobs.has_room()).then_some(Instant::ZERO),
            None => self.due,
        };
        sweep.into_iter().chain(self.shrinks_at).min()
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.pass.is_none()
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        if let Some(statistics) = compression::statistics() {
            statistics.counters.visit(&[], visit);
        }
    }
}
