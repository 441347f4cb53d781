//! The `scalability` command: manages zones (groups of VMs) and their rules.

use super::super::Guests;
use super::super::commands::name_argument;
use super::super::resources::{ZoneConfig, edit_rules};
use super::{NAME_TAKEN, Zone, ZoneRule, parse_rules};
use crate::subsystem::*;
use crate::workloads::vm::Lookup;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::subject::Subject;

const NAME: Argument = required("NAME", ArgumentKind::Text);
const PARENT: Argument = optional("PARENT", ArgumentKind::Text).named("--parent");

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
        "zone create" [NAME, PARENT] "create a zone", ADMINISTER, mutating(create);
        "zone delete" [NAME] "delete an empty zone", ADMINISTER, mutating(delete);
        "rule add" [NAME, any_number_of("RULE", ArgumentKind::Text)] "add a rule to a zone or machine", ADMINISTER, mutating(add);
        "rule remove" [NAME, required("NUMBER", ArgumentKind::Number { min: 1, max: 9999 })]
            "remove a rule of a zone or machine", ADMINISTER, mutating(remove);
    },
).with_examples(&["scalability zone create lab", "scalability rule add lab deny GPU", "scalability policies lab"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let guests = cx.get::<Guests>();
    let zones = &guests.zones;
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
        columns![name parent zone depth tenant behind missed capabilities],
    );
    for guest in &guests.all {
        let name = guest.settings.name.as_str();
        let running = guest.running();
        let tenant = running.map(|it| it.account.tenant);
        let held = tenant.map(|it| cx.handlers.grants().held_capabilities(Subject::Tenant(it)));
        table.row(cells! {
            name, &*guest.settings.spec.parent, guests.zone_of(name).unwrap_or_default(),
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
    for Zone { name, parent } in &guests.zones.all {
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
    if let Some(name) = call.text(0) {
        guests.check_known(name)?;
    }
    let mut table = report.table("rules", columns![owner number rule]);
    let show = |(of, number, rule): (&str, usize, &ZoneRule)| {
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
        let load = guest.statistics.filter;
        let filters = guest.running().map_or(0, |it| it.policy.packets.len());
        table.row(cells! {
            &*guest.settings.name, guest.statistics.busy, filters, load.packets, load.denied, load.comparisons
        });
    }
    Ok(())
}

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(name_argument(call));
    let parent = String::from(call.text(PARENT).unwrap_or_default());
    cx.get_mut::<Guests>().check_new_zone(&name)?;
    configure(call, cx, move |config, cx| {
        if config.contains::<ZoneConfig>(&name) {
            return Err(NAME_TAKEN.into());
        }
        cx.get::<Guests>().check_zone_parent(&name, &parent)?;
        config.put(&name, &ZoneConfig::new(&parent));
        Ok(format!("created zone {name}"))
    })
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(name_argument(call));
    configure(call, cx, move |config, cx| {
        let existed = config.remove::<ZoneConfig>(&name);
        if !existed {
            return Err("no zone has that name; see scalability zones".into());
        }
        cx.get::<Guests>().check_childless(&name)?;
        match cx.config.check(config) {
            Err(error) => {
                Err(format_args!("{} needs the zone; delete that first", error.key).into())
            }
            Ok(()) => Ok(format!("deleted zone {name}")),
        }
    })
}

fn add(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let rule = ZoneRule::parse(&call.rest().join(" "))?;
    change_rules(call, cx, report, "added the rule to", move |rules| {
        rule.add_to(rules);
        Ok(())
    })
}

fn remove(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let index = call.number(1).unwrap_or(1) as usize - 1;
    change_rules(call, cx, report, "removed the rule from", move |rules| {
        if index >= rules.len() {
            return Err("there is no such rule; see scalability policies".into());
        }
        rules.remove(index);
        Ok(())
    })
}

fn change_rules(
    call: &Call,
    cx: &mut KernelContext,
    report: &mut Report,
    verb: &str,
    change: impl Fn(&mut Vec<ZoneRule>) -> Result<(), Failure> + 'static,
) -> CommandResult {
    let now = cx.now();
    let name = String::from(name_argument(call));
    let guests = cx.get_mut::<Guests>();
    let answer = format!("{verb} {name}");
    let mut rules = guests.zones.own_rules(&name).to_vec();
    change(&mut rules)?;
    // Check the maximum number of rules now. Validating the new configuration would catch an excess too, but only this
    // check increments the counter of refusals that the `limits` command shows.
    guests.zones.check_room(&name, &rules)?;

    if guests.check_unscheduled(&name).is_err() {
        guests.set_rules(now, &name, rules)?;
        let note = "temporary: the scheduler may replace the machine; use a zone";
        report.text("").line(&*answer).line(note);
        return Ok(CommandOutcome::Done);
    }

    configure(call, cx, move |config, _| {
        let edited = edit_rules(config, &name, |lines| {
            let mut rules = parse_rules(lines).map_err(|(_, failure)| failure)?;
            change(&mut rules)?;
            *lines = rules.iter().map(ToString::to_string).collect();
            Ok(answer.clone())
        });
        edited.ok_or_else(|| super::unknown(&name))?
    })
}
