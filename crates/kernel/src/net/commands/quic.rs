//! `net quic`: ports, connections and counters of QUIC and HTTP/3.

use crate::net::Lookup;
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::report::Report;

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "net",
    actions! {
        "quic" [] "show the ports and counters of QUIC and HTTP/3", READ_ONLY, read_only(show);
    },
)];

fn show(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let http3 = &cx.get::<Network>().quic.http3;
    let quic = &http3.quic;
    let shared = &http3.quic.shared;
    let ports: Vec<_> = quic.listeners.keys().map(|port| port.to_string()).collect();
    let failure = shared
        .last_failure
        .map(|(peer, why)| format!("{peer}: {why}"));
    report
        .fields("quic")
        .text("ports", &ports.join(" "))
        .value("connections", quic.connections().count())
        .counters(&shared.counters)
        .text("last_failure", failure.as_deref().unwrap_or("none"));
    report.fields("http3").counters(&http3.counters);
    Ok(())
}
