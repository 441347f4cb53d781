//! Tracks signals of the node, and warns of failures before they happen.
//!
//! Limits: `WATCHES_MAX` signal trackers, and the last `WARNINGS_MAX` warnings. Invariant: trackers exist only for the
//! signals read in the last sample.

pub mod leak;
pub mod signals;
#[cfg(test)]
mod tests;
pub mod watch;
mod weights;

use self::watch::{Severity, SignalKey, SignalReading, SignalTracker};
use super::push_bounded;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;

limits! {
    /// Health signals monitored for containers, disks, NICs and the node. Each takes 450 bytes.
    WATCHES_MAX = 208;
    /// Failure warnings retained in the history.
    WARNINGS_MAX = 64;
}

counters! {
    /// Failure prediction counters.
    pub struct Counters: "health" {
        /// Failure warnings raised.
        warnings,
        /// Active failure warnings.
        warnings_active: usize,
    }
}

pub struct HealthWarning {
    pub key: SignalKey,
    pub began: Instant,
    pub ended: Option<Instant>,
    pub worst: Severity,
}

#[derive(Default)]
pub struct Health {
    pub watches: Vec<SignalTracker>,
    pub history: VecDeque<HealthWarning>,
    pub counters: Counters,
    refused: u64,
}

impl Health {
    /// Feeds `readings` to the signal trackers, and calls `notify` for each tracker whose warning begins or ends.
    pub fn sample(
        &mut self,
        now: Instant,
        readings: Vec<(SignalKey, SignalReading)>,
        notify: &mut dyn FnMut(&SignalTracker),
    ) {
        for (key, measure) in readings {
            let known = self.watches.iter().position(|it| it.key == key);
            if known.is_none() && self.watches.len() == WATCHES_MAX {
                self.refused += 1;
                continue;
            }

            let index = known.unwrap_or_else(|| {
                self.watches.push(SignalTracker::new(key));
                self.watches.len() - 1
            });

            let watch = &mut self.watches[index];
            let was_warning = watch.is_warning();
            watch.push(now, measure);
            if watch.is_warning() != was_warning {
                notify(watch);
            }

            if watch.is_warning() && !was_warning {
                self.counters.warnings += 1;
                let warning = HealthWarning {
                    key: watch.key.clone(),
                    began: now,
                    ended: None,
                    worst: Severity::High,
                };
                push_bounded(&mut self.history, WARNINGS_MAX, warning);
            }
        }

        // A signal without a reading in this sample is no longer tracked.
        self.watches.retain(|it| it.read_at == now);
        self.counters.warnings_active = self.warnings().count();

        for warning in self.history.iter_mut().filter(|it| it.ended.is_none()) {
            let watch = self
                .watches
                .iter()
                .find(|it| it.key == warning.key && it.is_warning());
            match watch.and_then(SignalTracker::severity) {
                Some(severity) => warning.worst = warning.worst.max(severity),
                None => warning.ended = Some(now),
            }
        }
    }

    pub fn warnings(&self) -> impl Iterator<Item = &SignalTracker> {
        self.watches.iter().filter(|it| it.is_warning())
    }

    pub fn tracker(&self, key: &SignalKey) -> Option<&SignalTracker> {
        self.watches.iter().find(|it| it.key == *key)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(WATCHES_MAX, used: self.watches.len(), refused: self.refused));
        visit(&usage!(WARNINGS_MAX, used: self.history.len()).evicting());
    }
}
