//! `net mdns`: the node's name on its links.

use crate::net::mdns::State;
use crate::net::network::Network;
use crate::subsystem::*;
use rayos_base::report::Report;

pub const ROWS: Rows = &[more(
    "net",
    actions! {
        "mdns" [] "show the node's name in multicast DNS", LOOK, look(show);
    },
)];

fn show(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut fields = report.fields("mdns");
    let Some(responder) = around.get::<Network>().mdns.responder() else {
        fields.text("state", "off");
        return Ok(());
    };
    let state = match responder.state {
        State::Silent => "waiting for a query",
        State::Probing(..) => "probing",
        State::Claimed(..) => "claimed",
    };
    fields
        .text("state", state)
        .text("name", responder.name.as_str())
        .counters(&responder.counters);
    Ok(())
}
