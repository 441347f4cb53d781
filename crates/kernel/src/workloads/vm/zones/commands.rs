//! `scalability`: zones of virtual machines and their rules.

use super::super::Guests;
use super::super::commands::{name_argument, report_done};
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::subject::Subject;

const NAME: Argument = required("NAME", ArgumentKind::Text);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Workloads,
    "scalability",
    "group virtual machines in zones with inherited rules",
    "A rule is one of: allow CAPABILITY or deny CAPABILITY (NET, DISK_R, DISK_W, GPU, INPUT, CONSOLE_R, CONSOLE_W); limit QUOTA NUMBER|none with a quota of device quota; limit cpu PERCENT|none; filter with the words of firewall add. The nearest rule holds.",
    actions! {
        "status" [] "count zones, rules and changes", READ_ONLY, read_only(status);
        "vms" [] "list machines with their zone and rights", READ_ONLY, read_only(machines);
        "zones" [] "list zones", READ_ONLY, read_only(zones);
        "policies" [optional("NAME", ArgumentKind::Text)] "list all rules, or those that hold for a zone or machine", READ_ONLY, read_only(policies);
        "load" [] "show processor time and packet filtering of each machine", READ_ONLY, read_only(load);
        "zone create" [NAME, optional("PARENT", ArgumentKind::Text)] "create a zone", ADMINISTER, mutating(create);
        "zone delete" [NAME] "delete an empty zone", ADMINISTER, mutating(delete);
        "rule add" [NAME, any_number_of("RULE", ArgumentKind::Text)] "add a rule to a zone or machine", ADMINISTER, mutating(add);
        "rule remove" [NAME, required("NUMBER", ArgumentKind::Number { min: 1, max: 9999 })]
            "remove a rule of a zone or machine", ADMINISTER, mutating(remove);
    },
)];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let guests @ Guests { zones, .. } = cx.get();
    report
        .fields("scalability")
        .value("machines", guests.all.len())
        .value("running", guests.running().count())
        .value("zones", zones.all.len())
        .value("rules", zones.count(false))
        .value("filters", zones.count(true))
        .value("changes", zones.changes)
        .value(
            "machines_behind",
            guests
                .running()
                .filter(|it| it.subscription.seen < zones.changes)
                .count(),
        )
        .value("last_delivery_ns", zones.delivery_time);
    Ok(())
}

fn machines(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let guests = cx.get::<Guests>();
    let mut table = report.table(
        "machines",
        columns![name parent zone depth tenant behind missed holds],
    );
    for guest in &guests.all {
        let (name, running) = (guest.settings.name.as_str(), guest.running());
        let tenant = running.map(|it| it.account.tenant);
        let held = tenant.map(|it| cx.handlers.grants().held_capabilities(Subject::Tenant(it)));
        table.row(cells! {
            name, &*guest.settings.parent, guests.zone_of(name).unwrap_or_default(),
            guests.ancestry(name).count(), tenant.map(|it| it.index()),
            running.map_or(0, |it| guests.zones.changes - it.subscription.seen),
            running.map_or(0, |it| it.subscription.missed), format_args!("{}", held.unwrap_or_default())
        });
    }
    Ok(())
}

fn zones(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let guests = cx.get::<Guests>();
    let mut table = report.table(
        "zones",
        columns![name parent machines own_rules inherited_rules],
    );
    for (name, parent) in &guests.zones.all {
        let machines = guests
            .all
            .iter()
            .filter(|it| guests.zone_of(&it.settings.name) == Some(name));
        let own = guests.zones.rules.get(name).map_or(0, |it| it.len());
        table.row(cells! { &**name, &**parent, machines.count(), own, guests.rules_of(name).count() - own });
    }
    Ok(())
}

fn policies(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let guests = cx.get::<Guests>();
    call.text(0)
        .map_or(Ok(()), |name| guests.check_known(name))?;
    let mut table = report.table("rules", columns![of number rule]);
    let show = |(of, number, rule): (&str, usize, &super::ZoneRule)| {
        table.row(cells! { of, number, format_args!("{rule}") });
    };
    let all = guests
        .zones
        .rules
        .iter()
        .flat_map(|(of, rules)| (1..).zip(rules).map(|(number, rule)| (&**of, number, rule)));
    match call.text(0) {
        Some(name) => guests.rules_of(name).for_each(show),
        None => all.for_each(show),
    }
    Ok(())
}

fn load(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "load",
        columns![name busy_ns filters packets denied comparisons],
    );
    for guest in &cx.get::<Guests>().all {
        let (load, filters) = (
            guest.statistics.filter,
            guest.running().map_or(0, |it| it.policy.packets.len()),
        );
        table.row(cells! {
            &*guest.settings.name, guest.statistics.busy, filters, load.packets, load.denied, load.comparisons
        });
    }
    Ok(())
}

fn create(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    cx.get_mut::<Guests>()
        .add_zone(name_argument(call), call.text(1).unwrap_or_default())?;
    report_done("created zone", call, report)
}

fn delete(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (guests, name) = (cx.get_mut::<Guests>(), name_argument(call));
    let index = guests.zones.all.iter().position(|it| it.0 == name);
    let index = index.ok_or("no zone has that name; see scalability zones")?;
    guests.check_childless(name)?;
    guests.zones.all.remove(index);
    guests.remove(name);
    report_done("deleted zone", call, report)
}

fn add(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (now, line) = (cx.now(), call.arguments[1..].join(" "));
    cx.get_mut::<Guests>()
        .add_rules(now, name_argument(call), &[line])?;
    report_done("added the rule to", call, report)
}

fn remove(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (now, index) = (cx.now(), call.number(1).unwrap_or(1) as usize - 1);
    let guests = cx.get_mut::<Guests>();
    let rules = guests
        .zones
        .rules
        .get_mut(name_argument(call))
        .filter(|it| index < it.len());
    rules
        .ok_or("there is no such rule; see scalability policies")?
        .remove(index);
    guests.queue_rule_change(now, name_argument(call));
    report_done("removed the rule from", call, report)
}
