//! `api`: the HTTP server, its requests and errors.

use super::Lookup;
use crate::api::web::limits::API_WORKERS_MAX;
use crate::api::web::{HTTP_PORT, METRICS_PORT, Web};
use crate::net::network::Network;
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_http::limits::HTTP_CONNECTIONS_MAX;

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "api",
    "show the HTTP server and its requests",
    "",
    actions! {
        "status" [] "show counters of connections, requests and errors", READ_ONLY, read_only(status);
        "requests" [] "list the last requests, oldest first", READ_ONLY, read_only(requests);
    },
).with_examples(&["api requests"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let web = cx.get::<Web>();
    let view = web.view(cx.get::<Network>());
    report
        .fields("server")
        .count("port", HTTP_PORT.into())
        .count("metrics_port", METRICS_PORT.into())
        .value("token_is_set", web.api.has_token())
        .value("connections", view.connections)
        .value("connections_high_water", view.connections_high_water)
        .value("connections_max", HTTP_CONNECTIONS_MAX)
        .value("workers_busy", web.api.busy_worker_count())
        .value("workers_max", API_WORKERS_MAX);
    report.fields("requests").counters(&view.counters);
    report.fields("commands").counters(&web.api.counters());
    Ok(())
}

fn requests(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![at_ns from method path status took_ns sent_bytes];
    let mut table = report.table("requests", columns);
    for record in cx.get::<Web>().server.recent_requests() {
        table.row(cells! {
            record.at, Value::Format(format_args!("{}", record.peer)),
            record.method.map(|method| method.name()),
            record.path.as_str(), u64::from(record.status.code()), record.latency, record.sent_bytes
        });
    }
    Ok(())
}
