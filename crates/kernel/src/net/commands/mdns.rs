//! `net mdns`: the node's name on its links.

use crate::net::Lookup;
use crate::net::network::Network;
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_ip::mdns::MdnsState;

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "net",
    actions! {
        "mdns" [] "show the node's name in multicast DNS", READ_ONLY, read_only(show);
    },
)];

fn show(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut fields = report.fields("mdns");
    let Some(responder) = cx.get::<Network>().mdns.responder() else {
        fields.text("state", "off");
        return Ok(());
    };
    let state = match responder.state {
        MdnsState::Silent => "waiting for a query",
        MdnsState::Probing(..) => "probing",
        MdnsState::Claimed(..) => "claimed",
    };
    fields
        .text("state", state)
        .text("name", responder.name.as_str())
        .counters(&responder.counters);
    Ok(())
}
