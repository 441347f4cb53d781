//! `date`: the time of day, and where it comes from.

use super::Lookup;
use crate::clients::NetClients;
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::wall_time::WallTime;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "date",
    "show the date and time",
    "The time is UTC. It comes from the real-time clock, and then from a time server (NTP) if ntp=SERVER or the DHCP server names one.",
    &[sole_action(&[], READ_ONLY, read_only(run))],
).with_examples(&["date"])];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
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
