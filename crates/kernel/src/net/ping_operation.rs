//! Pings of the command `net ping`.

use super::network::Network;
use super::ping::{PingRequest, PingView, Pings};
use rayos_base::fixed::Full;
use rayos_base::oneshot::Sender;
use rayos_base::report::{Report, Value};
use rayos_base::time::{Duration, Instant};

impl Network {
    /// Starts a ping whose statistics are sent to `reply` when it ends.
    pub fn ping_for(
        &mut self,
        now: Instant,
        request: PingRequest,
        reply: Sender<PingView>,
    ) -> Result<(), &'static str> {
        let full = "too many pings run; wait until one has ended";
        let id = self.stack.pings.start(now, request).map_err(|Full| full)?;
        let pushed = self.stack.pings.awaited.push((reply, id));
        invariant!(pushed.is_ok(), "more pings are awaited than run");
        Ok(())
    }
}

impl Pings {
    /// Reports finished pings, and stops those whose receiver was dropped.
    pub(super) fn complete(&mut self) {
        while let Some(index) = self.awaited.iter().position(|(reply, id)| {
            reply.is_closed() || self.view(*id).is_none_or(|view| view.is_done)
        }) {
            if let Some((reply, id)) = self.awaited.remove(index) {
                if let Some(view) = self.view(id) {
                    reply.send(view);
                }
                self.stop(id);
            }
        }
    }
}

pub fn report(view: &PingView, report: &mut Report) {
    let lost = view.sent.saturating_sub(view.received);
    report
        .fields("ping")
        .value("target", format_args!("{}", view.target))
        .value("size_bytes", view.size)
        .value("sent", view.sent)
        .value("received", view.received)
        .value(
            "loss_ratio",
            Value::Ratio {
                of: u64::from(lost),
                to: u64::from(view.sent),
            },
        )
        .value("shortest_ns", view.rtt_min)
        .value("average_ns", view.average)
        .value("longest_ns", view.rtt_max)
        .value("deviation_ns", view.deviation);
    let mut remarks = report.fields("remarks");
    for (name, count) in [
        ("duplicates", view.duplicates),
        ("unreachable", view.unreachable),
        ("not_sent", view.unsent),
    ] {
        remarks.value(name, count);
    }
    if view.received == 0 {
        let (sent, target) = (view.sent, view.target);
        match view.error {
            Some(reason) => report.fail(format_args!(
                "no reply from {target}: {} ({sent} sent, 0 received)",
                reason.text()
            )),
            None => report.fail(format_args!(
                "no reply from {target} ({sent} sent, 0 received)"
            )),
        }
    }
}

impl PingRequest {
    /// An upper bound on the ping's duration.
    pub const fn max_duration(&self) -> Duration {
        let spans = self.interval.as_nanos().saturating_mul(self.count as u64);
        let waits = self.timeout.as_nanos().saturating_mul(2);
        Duration::from_nanos(spans.saturating_add(waits))
    }
}
