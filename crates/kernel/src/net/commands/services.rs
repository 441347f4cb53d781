//! `net services` and `net serve`: the services for tests and benchmarks.

use crate::config::service::{Service, ServiceSet};
use crate::net::network::Network;
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::report::Value;

pub const ROWS: Rows = &[more(
    "net",
    actions! {
        "services" [] "show the test services and their counters", LOOK, look(show);
        "serve" [required("SERVICE", Word::Keyword(WANTED))] "start a test service, or stop all",
            ADMINISTER, change(serve);
    },
)];

pub const WANTED: &[&str] = &["echo", "discard", "chargen", "off"];

const COLUMNS: &[&str] = columns![
    service port offered connections open refused received_bytes sent_bytes datagrams
    ignored last_bytes last_sum
];

/// Offers one more, or none.
fn serve(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let name = call.arguments.first().copied().unwrap_or_default();
    let wanted = match Service::of(name) {
        Some(service) => {
            let offered = around.get::<Network>().view().services().offered();
            offered.with(service, true)
        }
        None => ServiceSet::NONE,
    };
    let now = around.now();
    around.with(|network: &mut Network, around| {
        let (ports, handlers) = (&mut around.machine, &mut around.handlers);
        network.offer_services(now, ports, handlers, wanted)
    })?;
    report
        .text("")
        .line("done; net services shows what is running");
    Ok(Then::Done)
}

fn show(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("services", COLUMNS);
    around
        .get::<Network>()
        .view()
        .services()
        .visit(&mut |view| {
            let last = view.last.unwrap_or_default();
            let (bytes, sum) = (last.0, format_args!("{:016x}", last.1));
            let known = |value| match view.last {
                Some(_) => value,
                None => Value::Unknown,
            };
            table.row(cells! {
                view.service.name(), u32::from(view.service.port()), view.is_offered,
                view.counters.connections, view.open as u64, view.counters.connections_refused,
                view.counters.received_bytes, view.counters.sent_bytes, view.counters.datagrams,
                view.counters.datagrams_ignored, known(bytes.into()), known(Value::Format(sum))
            });
        });
    Ok(())
}
