//! Notices interrupts that do not work, and polls their devices instead.
//!
//! A function that uses INTx has a status bit that says whether it asserts its line. The line is dead if the bit is set
//! and no interrupt arrives, and stuck if interrupts keep arriving although no function has the bit set.
//!
//! Unlike INTx, a message leaves no status bit that could be compared with what the processor received. The only
//! evidence is work that a driver finds although no interrupt has announced it. One case proves nothing, because a busy
//! loop can find a completion before its interrupt is sent, and a virtio device then omits the interrupt. Messages stay
//! enabled while their device is polled, so polling ends when one arrives again.

use super::Devices;
use super::controllers::Interrupt;
use super::entry::{Interrupts, connect_line};
use super::platform::PendingInterrupts;
use crate::limits::DEVICE_LINES_MAX;
use crate::pci::function::COMMAND_INTX_DISABLE;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::time::Instant;

/// The number of checks that find work, with no interrupt since the first of them, after which a device is polled.
const MISSES_MAX: u8 = 3;
/// The count of spurious interrupts at which a line is considered stuck. A poll without an interrupt resets the count.
///
/// A healthy line has a few spurious interrupts, because a driver can acknowledge its device before the interrupt is
/// taken.
pub(super) const SPURIOUS_MAX: u16 = 1000;
/// The amount by which a genuine interrupt lowers that count. Resetting the count instead would hide a stuck line whose
/// devices are busy.
const SPURIOUS_PER_GENUINE: u16 = 10;

#[derive(Default)]
pub(crate) struct InterruptWatchdog {
    /// The number of interrupts that had arrived at the last check.
    arrived: u64,
    /// The sum of `QueueView::expected_interrupts` at the last check.
    expected: u64,
    misses: u8,
    /// Whether the device is polled because its interrupt does not work.
    pub has_fallen_back: bool,
}

impl Devices {
    /// Takes the pending interrupts. A function that asserts INTx without effect on its line is polled from now on.
    pub(super) fn take_signals_and_check_lines(&mut self, now: Instant) -> PendingInterrupts {
        // Read the functions first, so that their interrupts have arrived when the signals are taken.
        let asserting: Vec<_> = (0..self.entries.len())
            .filter_map(|index| Some((index, self.line_of(index)?)))
            .filter(|(index, _)| self.is_asserting(*index))
            .collect();
        let signals = self.setup.platform.take_signals();
        for (index, line) in asserting {
            if signals.lines & 1 << line == 0 {
                self.give_up_line(index, now);
            }
        }
        signals
    }

    /// Detects stuck lines, and switches their functions to polling, as Linux does after "irq N: nobody cared".
    ///
    /// Returns `pending` without the stuck lines. The caller unmasks only the returned lines. Reading configuration
    /// space is slow, so counting starts only at a periodic check and stops when the count is back at zero.
    pub(super) fn without_stuck_lines(
        &mut self,
        mut pending: u64,
        now: Instant,
        is_check_due: bool,
    ) -> u64 {
        for line in 0..DEVICE_LINES_MAX as u8 {
            let before = self.spurious_interrupts[usize::from(line)];
            let is_counting = is_check_due || before > 0;
            let mut count = if !is_counting || pending & 1 << line == 0 {
                0
            } else if self.functions_on(line).any(|it| self.is_asserting(it)) {
                before.saturating_sub(SPURIOUS_PER_GENUINE)
            } else {
                before + 1
            };

            if count == SPURIOUS_MAX {
                for index in Vec::from_iter(self.functions_on(line)) {
                    self.give_up_line(index, now);
                }
                pending &= !(1 << line);
                count = 0;
            }
            self.spurious_interrupts[usize::from(line)] = count;
        }
        pending
    }

    fn functions_on(&self, line: u8) -> impl Iterator<Item = usize> {
        (0..self.entries.len()).filter(move |index| self.line_of(*index) == Some(line))
    }

    fn is_asserting(&self, index: usize) -> bool {
        let config = self.setup.config.as_ref();
        self.entries[index].function.is_asserting_intx(config)
    }

    fn line_of(&self, index: usize) -> Option<u8> {
        let link = self.entries[index].link.as_ref().map(|it| &it.interrupts);
        let controller = self
            .controller_of(index)
            .map(|it| &self.controllers[it].interrupt);
        match (link, controller) {
            (Some(Interrupts::Line(line)), _) | (_, Some(Interrupt::Line(line))) => Some(*line),
            _ => None,
        }
    }

    fn give_up_line(&mut self, index: usize, now: Instant) {
        let config = self.setup.config.as_ref();
        let entry = &mut self.entries[index];
        entry
            .function
            .update_command(config, COMMAND_INTX_DISABLE, 0);
        if let Some(link) = &mut entry.link {
            link.interrupts = Interrupts::Polled;
        } else if let Some(controller) = self.controller_of(index) {
            self.controllers[controller].interrupt = Interrupt::Polled;
        }
        self.fall_back_to_polling(index, now);
    }

    /// Connects a function to its line again, if that line was given up.
    pub(super) fn retry_line(&mut self, index: usize) {
        let controller = self.controller_of(index);
        let controller = controller.map(|it| &mut self.controllers[it].interrupt);
        let entry = &mut self.entries[index];
        if !entry.watchdog.has_fallen_back {
            return;
        }

        let config = self.setup.config.as_ref();
        let mut connect = || connect_line(&entry.function, config, self.setup.platform.as_mut());
        if let Some(interrupts @ Interrupts::Polled) =
            entry.link.as_mut().map(|it| &mut it.interrupts)
            && let Some(line) = connect()
        {
            *interrupts = Interrupts::Line(line);
            entry.watchdog.has_fallen_back = false;
        } else if let Some(interrupt @ Interrupt::Polled) = controller
            && let Some(line) = connect()
        {
            *interrupt = Interrupt::Line(line);
            entry.watchdog.has_fallen_back = false;
        }
    }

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

    fn fall_back_to_polling(&mut self, index: usize, now: Instant) {
        self.entries[index].watchdog.has_fallen_back = true;
        let text = format_args!("is polled, because its interrupt does not work");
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
