//! `net services` and `net serve`: the services for tests and benchmarks.

use crate::cmdline::values::TestService;
use crate::net::Lookup;
use crate::net::network::Network;
use crate::net::resources::TestServicesResource;
use crate::subsystem::*;
use alloc::vec::Vec;
use rayos_base::report::{Report, Value};

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "net",
    actions! {
        "services" [] "show the test services and their counters", READ_ONLY, read_only(show);
        "serve" [required("SERVICE", ArgumentKind::Keyword(SERVICE_KEYWORDS))] "start a test service, or stop all",
            ADMINISTER, mutating(serve);
    },
)];

pub(crate) const SERVICE_KEYWORDS: &[&str] = &["echo", "discard", "chargen", "off"];

const COLUMNS: &[&str] = columns![
    service port offered connections open refused received_bytes sent_bytes datagrams
    ignored last_bytes last_checksum
];

/// Starts an additional service, or stops all services.
fn serve(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let added = call.text(0).and_then(TestService::parse);
    configure(call, cx, move |config, cx| {
        let offered = cx.get::<Network>().test_host.services.enabled_services();
        let enabled = added.map_or("off".into(), |added| {
            let wanted = TestService::ALL
                .into_iter()
                .filter(|it| *it == added || offered.contains(*it));
            Vec::from_iter(wanted.map(TestService::name)).join(",")
        });
        config.put("", &TestServicesResource { enabled });
        Ok("done; net services shows what is running".into())
    })
}

fn show(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("services", COLUMNS);
    for service in TestService::ALL {
        let view = cx.get::<Network>().test_host.services.view(service);
        let (bytes, sum) = view.last.unwrap_or_default();
        let sum = format_args!("{sum:016x}");
        let known = |value| match view.last {
            Some(_) => value,
            None => Value::Unknown,
        };
        table.row(cells! {
            service.name(), u32::from(service.port()), view.is_offered,
            view.counters.connections, view.open as u64, view.counters.connections_refused,
            view.counters.received_bytes, view.counters.sent_bytes, view.counters.datagrams,
            view.counters.datagrams_ignored, known(bytes.into()), known(Value::Format(sum))
        });
    }
    Ok(())
}
