//! The wall clock, and the SNTP client that sets it (RFC 4330).

mod client;
pub mod message;
#[cfg(test)]
mod tests;

pub use client::{NtpContext, NtpStatus};

use crate::config::BootView;
use client::NtpClient;
use rayos_base::time::Instant;
use rayos_base::wall_clock::{ClockAdjustment, TimeSource, WallClock};

pub struct TimeKeeper {
    clock: WallClock,
    client: NtpClient,
    /// The latest clock adjustment that has not been reported yet.
    adjustment: Option<ClockAdjustment>,
}

impl TimeKeeper {
    /// `seed` must be unpredictable.
    pub fn new(seed: u64, boot: &BootView) -> Self {
        let mut clock = WallClock::default();
        let mut client = NtpClient::new(seed, boot.config.time_servers.clone());
        client.key.clone_from(&boot.config.time_key);
        Self {
            adjustment: boot
                .rtc
                .map(|(at, time)| clock.set(at, time, TimeSource::Rtc)),
            clock,
            client,
        }
    }

    pub fn step(&mut self, cx: &mut NtpContext<'_>) {
        if let Some(sample) = self.client.step(cx) {
            let source = TimeSource::Ntp(sample.server);
            self.adjustment = Some(self.clock.set(cx.now, sample.time, source));
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.client.next_deadline()
    }

    pub const fn is_querying(&self) -> bool {
        self.client.is_querying()
    }

    pub const fn clock(&self) -> &WallClock {
        &self.clock
    }

    pub const fn status(&self) -> NtpStatus {
        self.client.status()
    }

    /// Takes the latest unreported clock adjustment.
    pub const fn take_adjustment(&mut self) -> Option<ClockAdjustment> {
        self.adjustment.take()
    }
}
