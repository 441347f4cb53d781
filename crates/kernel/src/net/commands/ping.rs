//! The report of `net ping`.

use rayos_base::report::{Report, Value};
use rayos_ip::ping::PingView;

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
        .value("min_ns", view.rtt_min)
        .value("avg_ns", view.average)
        .value("max_ns", view.rtt_max)
        .value("mdev_ns", view.deviation);
    report
        .fields("remarks")
        .value("duplicates", view.duplicates)
        .value("unreachable", view.unreachable)
        .value("not_sent", view.unsent);

    if view.received == 0 {
        let sent = view.sent;
        let target = view.target;
        match view.error {
            Some(reason) => report.fail(format_args!(
                "no reply from {target}: {} ({sent} sent, 0 received)",
                reason.ping_message()
            )),
            None => report.fail(format_args!(
                "no reply from {target} ({sent} sent, 0 received)"
            )),
        }
    }
}
