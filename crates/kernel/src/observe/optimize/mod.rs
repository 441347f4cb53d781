//! What makes the kernel fast: levels of speed, and measurements.

mod bench;
mod commands;
mod level;

pub use bench::Results;

use crate::net::network::Network;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use bench::Bench;
use level::Level;
use rayos_base::time::Instant;

pub const ENTRY: Entry = Entry {
    commands: &[commands::ROWS],
    ..Entry::of(|around| {
        let mut optimizer = Box::new(Optimizer {
            level: Level::Remember,
            bench: Bench::default(),
            packets: 0,
            awake_until: Instant::ZERO,
            rounds_awake: 0,
        });
        let level = around.boot().config.optimize;
        optimizer.set_level(around, Level::of(level.into()));
        optimizer
    })
};

pub struct Optimizer {
    level: Level,
    bench: Bench,
    /// What the firewall had checked in the last round.
    packets: u64,
    awake_until: Instant,
    /// Rounds of the control loop after which it did not sleep because of the level.
    rounds_awake: u64,
}

impl Optimizer {
    fn set_level(&mut self, around: &mut Around, level: Level) {
        self.level = level;
        let firewall = around.get_mut::<Network>().firewall_mut();
        firewall.set_fast_paths(level >= Level::Remember);
    }

    fn stays_awake(&self, now: Instant) -> bool {
        match self.level {
            Level::Search | Level::Remember => false,
            Level::Linger => now < self.awake_until,
            Level::Poll => true,
        }
    }
}

impl Subsystem for Optimizer {
    fn step(&mut self, around: &mut Around) {
        let machine = &around.machine;
        let (now, grants) = (machine.now(), around.handlers.grants());
        self.bench.step(&mut || machine.now(), grants, self.level);
        if self.level < Level::Linger {
            return;
        }
        let packets = around.get::<Network>().firewall().counts().checks();
        if packets != self.packets {
            self.packets = packets;
            self.awake_until = now + Level::LINGER;
        }
        self.rounds_awake += u64::from(self.stays_awake(now));
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let now = around.now();
        (self.bench.is_running() || self.stays_awake(now)).then_some(now)
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.level < Level::Linger && !self.bench.is_running()
    }
}
