//! Connection timers: retransmission, delayed ACK, persist and keep-alive.

use crate::connection::{Connection, State};
use crate::context::TcpContext;
use crate::receiver::AckDue;
use crate::types::TcpCloseReason;
use rayos_base::time::{Duration, Instant};

/// SYN retransmissions before the attempt fails, after about two minutes.
const SYN_RETRIES_MAX: u32 = 6;
/// Consecutive timeouts before the connection fails, after about 15 minutes.
const TIMEOUTS_MAX: u32 = 15;
/// Number of keep-alive probes, and the interval between them.
const KEEP_ALIVE_PROBES_MAX: u8 = 9;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(75);

impl Connection {
    /// When `on_deadline` is to be called.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::SynSent { is_due, retry_at } | State::SynReceived { is_due, retry_at } => {
                (!is_due).then_some(retry_at)
            }
            State::TimeWait | State::Closed(_) => None,
            _ => {
                let ack = match self.receiver.ack_due {
                    AckDue::By(at) => Some(at),
                    AckDue::No | AckDue::Now => None,
                };
                let end = self.idle_timeout.map(|timeout| self.progress_at + timeout);
                let all = [self.sender.deadline(), ack, end, self.keep_alive_at()];
                all.into_iter().flatten().min()
            }
        }
    }

    pub(crate) fn on_deadline(&mut self, context: &mut TcpContext<'_>) {
        let now = context.now;
        if self.state.is_closed() {
            return;
        }
        if self.state.is_opening() {
            self.maybe_retransmit_syn(context);
            return;
        }
        if matches!(self.receiver.ack_due, AckDue::By(at) if at <= now) {
            self.receiver.on_ack_timeout();
        }
        if self.sender.scoreboard.is_empty() {
            self.maybe_probe_window(now);
        } else {
            self.maybe_retransmit(context);
        }
        if self.keep_alive_at().is_some_and(|at| at <= now) {
            self.keep_alive(now);
        }
    }

    fn maybe_retransmit_syn(&mut self, context: &mut TcpContext<'_>) {
        let (State::SynSent { is_due, retry_at } | State::SynReceived { is_due, retry_at }) =
            &mut self.state
        else {
            return;
        };
        if *is_due || *retry_at > context.now {
            return;
        }
        if self.sender.rtt.backoffs() >= SYN_RETRIES_MAX {
            let end = self.soft_error.unwrap_or(TcpCloseReason::TimedOut);
            self.close_with(end);
            return;
        }
        *is_due = true;
        self.sender.rtt.back_off();
        context.counters.segments_retransmitted += 1;
    }

    fn maybe_retransmit(&mut self, context: &mut TcpContext<'_>) {
        let now = context.now;
        let sender = &mut self.sender;
        if sender.retransmit_at() <= now {
            if sender.rtt.backoffs() >= TIMEOUTS_MAX {
                self.close_with(self.soft_error.unwrap_or(TcpCloseReason::TimedOut));
                return;
            }
            let negotiated = self.negotiated();
            self.sender.on_timeout(context, negotiated);
        } else if sender.reorder_at.is_some_and(|at| at <= now) {
            let negotiated = self.negotiated();
            self.sender.detect_losses(context, negotiated);
        } else if sender.probe_at.is_some_and(|at| at <= now) {
            sender.probe_at = None;
            sender.is_probe_due = true;
        }
    }

    fn maybe_probe_window(&mut self, now: Instant) {
        if self.sender.persist_at.is_none_or(|at| at > now) {
            return;
        }
        if self.sender.window_probes_unanswered >= TIMEOUTS_MAX {
            self.close_with(self.soft_error.unwrap_or(TcpCloseReason::TimedOut));
            return;
        }
        self.sender.persist_at = None;
        self.sender.window_probes += 1;
        self.sender.window_probes_unanswered += 1;
        self.sender.is_window_probe_due = true;
    }

    fn keep_alive_at(&self) -> Option<Instant> {
        let idle = self.options.keep_alive?;
        let waited = u64::from(self.keep_alive_probes) * KEEP_ALIVE_INTERVAL.as_nanos();
        Some(self.last_received + idle + Duration::from_nanos(waited))
    }

    fn keep_alive(&mut self, now: Instant) {
        if self.keep_alive_probes >= KEEP_ALIVE_PROBES_MAX {
            self.close_with(TcpCloseReason::TimedOut);
            return;
        }
        self.keep_alive_probes += 1;
        // Data in flight already acts as a probe.
        if self.sender.scoreboard.is_empty() {
            self.sender.is_window_probe_due = true;
        } else {
            self.last_received = now;
        }
    }
}
