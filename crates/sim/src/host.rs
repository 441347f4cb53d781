//! Hosts that are no kernels and live beside the kernels of a world.

use crate::world::World;
use rayos_base::time::{Duration, Instant};

pub trait Host {
    /// Takes what has arrived and does what is due.
    fn poll(&mut self, now: Instant);

    /// When `poll` has something to do next.
    fn next_event(&mut self) -> Option<Instant>;
}

impl World {
    /// Lets the kernels and a host live until `is_reached` or the span has passed; says which.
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
