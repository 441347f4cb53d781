//! Polls the network card of a busy guest, so that frames move in batches.
//!
//! Each frame would otherwise cost a VM exit: the guest notifies the card of a frame that it sends, and is interrupted
//! for one that it receives. So the first frame that a guest sends starts *polling*, as an interrupt does in Linux's
//! NAPI. The guest then sends without notifications, and the node queues frames for it without ringing a doorbell. The
//! vCPU moves these frames at each exit that happens anyway, and at least once in every *interval*.
//!
//! Polling adds no delay to a single request: the first frame of the answer leaves at once, and the others at the latest
//! when the guest halts. Polling ends then, and after an interval in which the guest has sent nothing.
//!
//! Invariant: at most one vCPU polls, and it stops before its slice ends.

use super::machine::VmBoard;
use rayos_base::time::{Duration, Instant};
use rayos_base::virtual_processor::VmExit;

/// The interval lasts as long as this many exits. It follows the machine, because an exit takes about a microsecond on
/// one machine, and many times that under another hypervisor or in an emulator.
const EXITS_PER_INTERVAL: u64 = 100;
const INTERVAL_MAX: Duration = Duration::from_micros(2500);

pub(crate) struct CardPoller {
    interval: Duration,
    entered_at: Instant,
    /// The interval that runs, if this vCPU polls.
    current: Option<PollInterval>,
}

#[derive(Clone, Copy)]
struct PollInterval {
    ends_at: Instant,
    /// The card's count of sent frames at the start of the interval.
    sent_count: u64,
}

impl Default for CardPoller {
    fn default() -> Self {
        Self {
            interval: INTERVAL_MAX,
            entered_at: Instant::ZERO,
            current: None,
        }
    }
}

impl CardPoller {
    /// Measures what an exit takes: the shortest time from one exit to the next. `exit` is `None` when a slice begins.
    pub(crate) fn on_exit(&mut self, now: Instant, exit: Option<VmExit>) {
        // A vCPU that reports `Paused` may not have entered the guest at all.
        if exit.is_some_and(|it| it != VmExit::Paused) {
            let nanos = now.since(self.entered_at).as_nanos();
            let interval = Duration::from_nanos(nanos.saturating_mul(EXITS_PER_INTERVAL));
            self.interval = self.interval.min(interval);
        }
        self.entered_at = now;
    }

    /// Lets the devices work, and returns when the card must be polled again. `is_busy` says whether the guest goes on
    /// running in this slice.
    pub(crate) fn process(
        &mut self,
        board: &mut VmBoard,
        now: Instant,
        is_busy: bool,
    ) -> Option<Instant> {
        if !is_busy {
            self.stop(board);
        }
        let devices = &mut board.chipset.devices;
        let sent_before = devices.card.sent_count;
        devices.process(&mut board.memory);

        let sent_count = devices.card.sent_count;
        let next = PollInterval {
            ends_at: now + self.interval,
            sent_count,
        };
        match self.current {
            Some(current) if now < current.ends_at => {}
            Some(current) if sent_count != current.sent_count => self.current = Some(next),
            Some(_) => {
                self.stop(board);
                board.chipset.devices.process(&mut board.memory);
            }
            None if is_busy && sent_count != sent_before && !devices.card.is_polled => {
                devices.start_polling(&mut board.memory);
                self.current = Some(next);
            }
            None => {}
        }
        self.current.map(|it| it.ends_at)
    }

    pub(crate) fn stop(&mut self, board: &mut VmBoard) {
        if self.current.take().is_some() {
            board.chipset.devices.stop_polling(&mut board.memory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::VmDeviceKind;
    use crate::vcpu::tests::parts;

    const AVAILABLE: u64 = 0x100;
    const USED: u64 = 0x200;

    /// A guest whose exits take a microsecond, so that an interval lasts 100 µs.
    struct Sender {
        board: VmBoard,
        poller: CardPoller,
        poll_at: Option<Instant>,
        queued: u16,
        exits: usize,
    }

    impl Sender {
        fn new() -> Self {
            let mut board = parts(&[]).board;
            let transport = board.chipset.devices.transport(VmDeviceKind::Network);
            for (offset, value) in [
                (0x30, 1),
                (0x38, 64),
                (0x90, 0x100),
                (0xa0, 0x200),
                (0x44, 1),
            ] {
                transport.write(offset, value);
            }
            // All requests use the first descriptor, which has a header and an empty frame.
            board
                .memory
                .write(0, &(72_u128 << 64 | 0x800).to_le_bytes());
            let mut poller = CardPoller::default();
            poller.on_exit(Instant::from_nanos(1000), Some(VmExit::Cpuid));
            Self {
                board,
                poller,
                poll_at: None,
                queued: 0,
                exits: 0,
            }
        }

        fn exit(&mut self, now: Instant, is_busy: bool) {
            self.exits += 1;
            self.poll_at = self.poller.process(&mut self.board, now, is_busy);
            self.board.chipset.devices.card.sent.clear();
        }

        fn run_until(&mut self, micros: u64) -> Instant {
            let now = Instant::from_nanos(micros * 1000);
            while let Some(at) = self.poll_at.filter(|at| *at <= now) {
                self.exit(at, true);
            }
            now
        }

        fn send_at(&mut self, micros: u64) {
            let now = self.run_until(micros);
            self.queued += 1;
            self.board.memory.store_u16(AVAILABLE + 2, self.queued);
            if self.wants_notification() {
                self.board.chipset.devices.write(0x50, 1);
                self.exit(now, true);
            }
        }

        fn wants_notification(&self) -> bool {
            self.board.memory.load_u16(USED) == Some(0)
        }

        fn sent(&self) -> u16 {
            self.board.memory.load_u16(USED + 2).unwrap()
        }
    }

    #[test]
    fn a_busy_guest_exits_once_in_an_interval_until_it_stops_sending() {
        let mut guest = Sender::new();
        for frame in 0..100 {
            guest.send_at(10 * frame);
        }
        guest.run_until(1000);
        assert_eq!((guest.sent(), guest.exits), (100, 11));

        guest.run_until(5000);
        assert_eq!(guest.exits, 12);
        assert!(guest.wants_notification() && !guest.board.chipset.devices.card.is_polled);
    }

    #[test]
    fn the_first_frame_leaves_at_once_and_the_rest_when_the_guest_halts() {
        let mut guest = Sender::new();
        for micros in 0..3 {
            guest.send_at(micros);
            assert_eq!(guest.sent(), 1);
        }
        guest.exit(Instant::from_nanos(4000), false);
        assert_eq!((guest.sent(), guest.poll_at), (3, None));
        assert!(guest.wants_notification());
    }
}
