//! `date`: the time of day, and where it comes from.

use super::Lookup;
use crate::clients::NetClients;
use crate::cluster::kv::Database;
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::wall_time::WallTime;

/// The start of 2100. A real-time clock without a century register cannot keep a later date.
const LATEST: WallTime = WallTime::from_secs(4_102_444_800);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "date",
    "show or set the date and time",
    "The time is UTC. It comes from the real-time clock, and then from a time server (NTP): one that ntp=SERVER or the DHCP server names, or else time.cloudflare.com. Without a server, the nodes of a cluster follow each other, and date set 2030-01-31T12:00:00Z sets them all. A time server overrides date set.",
    &[
        action("show", "show the time and its source", &[], READ_ONLY, read_only(show)),
        action(
            "set",
            "set the time of all nodes",
            &[required("TIME", ArgumentKind::Text)],
            ADMINISTER,
            mutating(set),
        ),
    ],
).with_examples(&["date", "date set 2030-01-31T12:00:00Z"])];

fn show(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let keeper = &cx.get::<NetClients>().time;
    let time = keeper.clock.at(now);
    let text = time.map(WallTime::text);
    let mut fields = report.fields("date");
    fields
        .value("time", text.as_deref())
        .value("unix_time", time.map(WallTime::as_secs));
    match keeper.clock.last_adjustment() {
        Some(setting) => fields
            .value("source", format_args!("{}", setting.source))
            .value("offset_ns", setting.offset_ns.map(Value::Signed)),
        None => fields.unknown("source").unknown("offset_ns"),
    };
    fields.value("ntp", format_args!("{}", keeper.client.status()));
    Ok(())
}

fn set(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let time = call.text(0).and_then(parse_time);
    let time = time.filter(|it| (WallTime::EARLIEST_PLAUSIBLE..LATEST).contains(it));
    let time =
        time.ok_or("invalid time; expected one from 2025 to 2099, like 2030-01-31T12:00:00Z")?;

    let now = cx.now();
    let peers = cx.get::<Database>().peer_clocks(now);
    if peers.is_some_and(|it| !it.is_voter) {
        return Err("this node follows the voters' clocks; set the date on a voter".into());
    }

    cx.with(|clients: &mut NetClients, cx| {
        clients.time.set_date(now, time);
        clients.publish_time(cx);
    });
    report.text("").line(format_args!("set the time to {time}"));
    Ok(CommandOutcome::Done)
}
