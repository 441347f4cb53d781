//! Notices message-signalled interrupts that do not arrive.
//!
//! Unlike INTx, a message leaves no status bit that could be compared with what the processor received. The only
//! evidence is work that a driver finds although no interrupt has announced it. One case proves nothing, because a busy
//! loop can find a completion before its interrupt is sent, and a virtio device then omits the interrupt.
//!
//! The device's interrupt stays enabled while it is polled, so polling ends when an interrupt arrives again.

use super::Devices;
use super::controllers::Interrupt;
use super::entry::Interrupts;
use rayos_base::log::Level;
use rayos_base::time::Instant;

/// The number of checks that find work, with no interrupt since the first of them, after which a device is polled.
const MISSES_MAX: u8 = 3;

#[derive(Default)]
pub(crate) struct InterruptWatchdog {
    /// The number of interrupts that had arrived at the last check.
    arrived: u64,
    /// The sum of `QueueView::expected_interrupts` at the last check.
    expected: u64,
    misses: u8,
    /// Whether the device is polled because its interrupts do not arrive.
    pub has_fallen_back: bool,
}

impl Devices {
    /// Compares each device's work with its interrupts. Called once per `CHECK_INTERVAL`.
    pub(super) fn check_messages(&mut self, now: Instant) {
        for index in 0..self.entries.len() {
            let Some(arrived) = self.messages_arrived(index) else {
                continue;
            };
            let is_expected = self.take_expectation(index);

            let watchdog = &mut self.entries[index].watchdog;
            if arrived != watchdog.arrived {
                watchdog.arrived = arrived;
                watchdog.misses = 0;
            } else if is_expected && watchdog.misses < MISSES_MAX {
                watchdog.misses += 1;
            }

            let is_dead = watchdog.misses == MISSES_MAX;
            if is_dead && !watchdog.has_fallen_back {
                self.fall_back_to_polling(index, now);
            } else if !is_dead && watchdog.has_fallen_back {
                watchdog.has_fallen_back = false;
                let text = format_args!("is no longer polled, because its interrupt arrives again");
                self.log(index, Level::Info, now, text);
            }
        }
    }

    pub(super) fn fall_back_to_polling(&mut self, index: usize, now: Instant) {
        self.entries[index].watchdog.has_fallen_back = true;
        let text = format_args!("is polled, because its interrupt does not arrive");
        self.log(index, Level::Warn, now, text);
    }

    /// The number of interrupts for completed work; `None` if the device has no vector of its own.
    fn messages_arrived(&self, index: usize) -> Option<u64> {
        let message = match &self.entries[index].link {
            Some(link) => match &link.interrupts {
                Interrupts::Msix { queues, .. } => queues,
                Interrupts::Edge(_, message) => message,
                Interrupts::Line(_) | Interrupts::Polled => return None,
            },
            None => match &self.controllers[self.controller_of(index)?].interrupt {
                Interrupt::Message(_, message) => message,
                Interrupt::Line(_) | Interrupt::Polled => return None,
            },
        };
        Some(self.setup.platform.count(message))
    }

    /// Whether the driver has found work since the last check that an interrupt should have announced.
    fn take_expectation(&mut self, index: usize) -> bool {
        if let Some(controller) = self.controller_of(index) {
            return self.controllers[controller].host.expects_interrupt.take();
        }

        let entry = &mut self.entries[index];
        let mut expected = 0;
        if let Some(driver) = entry.driver {
            let driver = &self.drivers[driver].driver;
            driver.visit_queues(&mut |queue| expected += queue.expected_interrupts);
        }
        core::mem::replace(&mut entry.watchdog.expected, expected) < expected
    }
}
