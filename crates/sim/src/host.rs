//! Simulated network hosts that run alongside the kernels.

use crate::world::World;
use rayos_base::time::{Duration, Instant};
use std::collections::BTreeMap;

pub trait Host {
    /// Processes received frames and due timers.
    fn poll(&mut self, now: Instant);

    /// When `poll` has something to do next.
    fn next_event(&mut self) -> Option<Instant>;
}

impl<K, H: Host> Host for BTreeMap<K, H> {
    fn poll(&mut self, now: Instant) {
        self.values_mut().for_each(|host| host.poll(now));
    }

    fn next_event(&mut self) -> Option<Instant> {
        self.values_mut().filter_map(H::next_event).min()
    }
}

impl World {
    /// Runs the kernels and `host` for at most `span`; returns whether `is_reached` became true.
    pub fn run_with<H: Host>(
        &mut self,
        host: &mut H,
        span: Duration,
        mut is_reached: impl FnMut(&mut Self, &mut H) -> bool,
    ) -> bool {
        let end = self.now() + span;
        loop {
            host.poll(self.now());
            if is_reached(self, host) {
                return true;
            }
            if self.now() >= end {
                return false;
            }
            let next = host.next_event().unwrap_or(end).min(end);
            let left = next.since(self.now());
            // Whatever the kernels send may be for the host.
            self.run_until(left, |world| {
                is_reached(world, host) || host.next_event().is_some_and(|at| at < next)
            });
        }
    }
}
