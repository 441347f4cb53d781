//! The wall clock, and the SNTP client that sets it (RFC 4330).

mod client;
pub mod message;
#[cfg(test)]
mod tests;

pub use client::{Around, Progress};

use crate::config::BootView;
use client::Client;
use rayos_base::time::Instant;
use rayos_base::wall_clock::{Setting, TimeSource, WallClock};

pub struct TimeKeeper {
    clock: WallClock,
    client: Client,
    /// The last setting that nobody has heard of.
    news: Option<Setting>,
}

impl TimeKeeper {
    /// `seed` is something that nobody can guess.
    pub fn new(seed: u64, boot: &BootView) -> Self {
        let mut clock = WallClock::default();
        let mut client = Client::new(seed, boot.config.time_servers.clone());
        client.key.clone_from(&boot.config.time_key);
        Self {
            news: boot
                .rtc
                .map(|(at, time)| clock.set(at, time, TimeSource::Rtc)),
            clock,
            client,
        }
    }

    pub fn step(&mut self, around: &mut Around<'_>) {
        if let Some(sample) = self.client.step(around) {
            let source = TimeSource::Ntp(sample.server);
            self.news = Some(self.clock.set(around.now, sample.time, source));
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.client.next_deadline()
    }

    pub const fn is_asking(&self) -> bool {
        self.client.is_asking()
    }

    pub const fn clock(&self) -> &WallClock {
        &self.clock
    }

    pub const fn progress(&self) -> Progress {
        self.client.progress()
    }

    /// How the clock was set, once.
    pub const fn take_news(&mut self) -> Option<Setting> {
        self.news.take()
    }
}
