//! `netio`: the data path's counters, flows, queues and offloads.

use super::network::ON_OR_OFF;
use super::{NO_MEMORY, check_memory, fabric, required_arguments};
use crate::net::Lookup;
use crate::net::fabric::bench;
use crate::net::fabric::shaping::{NetioResource, SHAPE_OPTIONS, SHARE_OPTIONS};
use crate::net::netio::{Netio, PathCounters};
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_config::OptionMap;
use rayos_drivers::limits::FORWARDING_CORES_MAX;
use rayos_fabric::Fabric;
use rayos_fabric::flows::{CachedFlow, FlowAction};
use rayos_fabric::queues::{QUEUE_MARKS, QueueDiscipline, TrafficClass};
use rayos_fabric::setup::NO_NIC;
use rayos_fabric::switch::NODE_PEER;
use rayos_firewall::protocol_name;
use rayos_ip::handoff::POOL_OWNER;
use rayos_ip::nics::NIC_COUNT;
use rayos_socket::packet::Endpoint;

const PORT: Argument = required("PORT", ArgumentKind::Text);
const CLASSES: [&str; TrafficClass::ALL.len()] = names!(TrafficClass::ALL);
const CLASS: Argument = required("CLASS", ArgumentKind::Keyword(&CLASSES));
const SHAPE: Argument = options_of!(SHAPE_OPTIONS);
const SHARE: Argument = options_of!(SHARE_OPTIONS);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "netio",
    "show and shape the data path between ports",
    "PORT is a card such as eth0, or NETWORK/PORT.",
    actions! {
        "status" [] "show frames, decisions, copied bytes, and drops by reason", READ_ONLY, read_only(status);
        "packets" [] "show whose buffers are on their way", READ_ONLY, read_only(packets);
        "flows" [] "list the cached flows with verdict, packets, bytes and latency", READ_ONLY, read_only(flows);
        "queues" [] "show the schedulers of ports and what each class has sent", READ_ONLY, read_only(queues);
        "offloads" [] "show what the cards offer, what is used, and why not", READ_ONLY, read_only_async(offloads);
        "shape" [PORT, SHAPE] "set the rate and the scheduler of what a port sends", ADMINISTER, mutating(shape);
        "class" [PORT, CLASS, SHARE] "set the rate and the weight of a class at a port", ADMINISTER, mutating(class);
        "poll" [required("CARD", ArgumentKind::Text), ON_OR_OFF] "poll a card without interrupts; this keeps core 0 busy",
            ADMINISTER, mutating(poll);
        "dedicate" [required("CORES", ArgumentKind::Number { min: 0, max: FORWARDING_CORES_MAX as u64 })]
            "forward on cores of their own, each with a pair of queues of every card", ADMINISTER, mutating(dedicate);
        "cores" [] "show what the forwarding cores have done", READ_ONLY, read_only(cores);
        "bench" [] "measure the time and the copies that a packet takes", ADMINISTER, mutating(measure);
    },
).with_examples(&["netio shape eth0 --scheduler fq-codel", "netio queues"])];

fn netio(cx: &KernelContext) -> Option<&Netio> {
    cx.get::<Network>().netio.as_deref()
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let netio = netio(cx);
    report
        .fields("data path")
        .value("in_use", netio.is_some_and(Netio::is_in_use))
        .counters(netio.map_or(&PathCounters::default(), |it| &it.counters))
        .count(
            "tcp_sent_in_place_bytes",
            cx.get::<Network>().stack.scatter_gather.bytes,
        );
    let mut table = report.table("dropped", columns![reason frames]);
    for (reason, frames) in netio
        .into_iter()
        .flat_map(Netio::drops)
        .filter(|(_, frames)| *frames > 0)
    {
        table.row(cells![reason, frames]);
    }
    Ok(())
}

fn packets(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("buffers", columns![owner lent lent_max polled]);
    if let Some(it) = netio(cx) {
        for nic in (0..NIC_COUNT).filter(|nic| !it.fabric.ports[*nic].name.is_empty()) {
            table.row(cells![
                &*it.fabric.ports[nic].name,
                it.lent[nic],
                it.lendable[nic],
                it.nics[nic].is_polled
            ]);
        }
        table.row(cells![
            "pool",
            cx.get::<Network>().stack.handoff.pool.used_count(),
            it.lendable[POOL_OWNER],
            false
        ]);
    }
    Ok(())
}

fn verdict_of(fabric: &Fabric, flow: &CachedFlow) -> String {
    let how = match flow.verdict.hop {
        None => "to",
        Some(hop) if hop.is_translated => "nat to",
        Some(_) => "route to",
    };
    match flow.verdict.action {
        FlowAction::Drop(reason) => format!("drop: {}", reason.name()),
        FlowAction::Port(to) => format!("{how} {}", fabric.full_name(to.index())),
        FlowAction::Wire(nic) => format!("{how} {}", fabric.full_name(nic.into())),
        FlowAction::Flood(_) => "flood".into(),
        FlowAction::Stack(_) => "stack".into(),
        FlowAction::Service => "service".into(),
        FlowAction::Decapsulate => "unwrap".into(),
        FlowAction::Resolve => "wait for ARP".into(),
    }
}

fn flows(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "flows",
        columns![port pair protocol from to class verdict packets total_bytes latency_ns max_ns],
    );
    let Some(netio) = netio(cx) else {
        return Ok(());
    };

    let core_flows: Vec<_> = netio.cores.iter().map(|it| it.flows()).collect();
    let caches = [&netio.fabric.flows.entries]
        .into_iter()
        .chain(&core_flows)
        .enumerate();
    let mut flows: Vec<_> = caches
        .flat_map(|(pair, all)| all.iter().map(move |it| (pair, it)))
        .collect();
    flows.sort_indirect_by_key(|(_, it)| core::cmp::Reverse(it.bytes));

    for (pair, it) in flows {
        let key = &it.key;
        let (from, to) = match key.addresses() {
            Some([source, destination]) => (
                Endpoint::new(source, key.ports[0]).to_string(),
                Endpoint::new(destination, key.ports[1]).to_string(),
            ),
            None => (key.from.to_string(), key.to.to_string()),
        };
        let port = if key.origin.peer == NODE_PEER {
            "stack".into()
        } else {
            netio.fabric.full_name(key.origin.index())
        };

        table.row(cells! {
            &*port, pair, protocol_name(key.protocol).unwrap_or("other"), &*from, &*to,
            QUEUE_MARKS[usize::from(it.verdict.queue)].name, &*verdict_of(&netio.fabric, it), it.packets, it.bytes,
            it.total_latency.as_nanos().checked_div(it.sent), (it.sent > 0).then_some(it.max_latency)
        });
    }
    Ok(())
}

fn queues(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let ports = || {
        fabric(cx).into_iter().flat_map(|fabric| {
            let all = fabric.ports.iter().enumerate();
            let used = all.filter(|(index, port)| {
                let is_shaped_nic = *index < NIC_COUNT && port.is_shaped;
                port.network.is_some() || is_shaped_nic
            });
            used.map(move |(index, it)| (fabric.full_name(index), &it.queues))
        })
    };
    let mut table = report.table("ports", columns![port scheduler rate_bytes_per_s waiting]);
    for (name, it) in ports() {
        table.row(cells![&*name, it.discipline.name(), it.shaper, it.count]);
    }
    let mut table = report.table(
        "queues",
        columns![port queue class weight rate_bytes_per_s waiting sent_bytes dropped],
    );
    for (name, queues) in ports() {
        for (queue_index, it) in queues.shares.iter().enumerate().rev() {
            if !queues.is_shaped() && it.sent_bytes == 0 {
                continue;
            }
            table.row(cells! { &*name, queue_index, QUEUE_MARKS[queue_index].name, it.weight, it.shaper, it.waiting, it.sent_bytes, it.dropped });
        }
    }
    Ok(())
}

fn offloads(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let mut table = report.table("offloads", columns![card offload offered used reason]);
    for index in 0..NIC_COUNT {
        if let Some(nic) = cx.machine.port(index) {
            nic.visit_offloads(&mut |it| {
                let why = it.unused_reason;
                table.row(cells! { nic.info().name, it.name, it.is_offered, why.is_none(), why.unwrap_or("") });
            });
        }
    }
    Ok(CommandOutcome::Done)
}

/// Returns the scheduler of a port that must exist.
fn discipline_of(cx: &mut KernelContext, port: &str) -> Result<QueueDiscipline, &'static str> {
    cx.with(|network: &mut Network, cx| {
        network.change_fabric(cx, |path| {
            let index = path.netio.fabric.find_port(port)?;
            Ok(path.netio.fabric.ports[index].queues.discipline)
        })?
    })
}

fn edit(
    call: &Call,
    cx: &KernelContext,
    answer: String,
    change: impl Fn(&mut NetioResource) + 'static,
) -> CommandResult {
    configure(call, cx, move |config, _| {
        config.update("", &change);
        Ok(answer.clone())
    })
}

fn shape(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name] = required_arguments(call);
    discipline_of(cx, &name)?;
    let options = OptionMap::from_words(call.rest(), &[SHAPE_OPTIONS], &mut Default::default())?;
    let answer = format!("changed the queues of {name}");
    edit(call, cx, answer, move |it| {
        it.shape.entry(name.clone()).or_default().merge(&options)
    })
}

fn class(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name, class] = required_arguments(call);
    if discipline_of(cx, &name)? == QueueDiscipline::FqCodel {
        return Err("fq-codel has no classes; choose another scheduler with netio shape".into());
    }
    let options = OptionMap::from_words(call.rest(), &[SHARE_OPTIONS], &mut Default::default())?;
    let answer = format!("changed class {class} of {name}");
    edit(call, cx, answer, move |it| {
        let classes = it.class.entry(name.clone()).or_default();
        classes.entry(class.clone()).or_default().merge(&options);
    })
}

fn poll(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name, state] = required_arguments(call);
    cx.get::<Network>()
        .stack
        .interfaces
        .find(&name)
        .ok_or(NO_NIC)?;
    let answer = format!("polling of {name} is {state}");
    edit(call, cx, answer, move |it| {
        if state == "on" {
            _ = it.poll.insert(name.clone());
        } else {
            _ = it.poll.remove(&name);
        }
    })
}

fn dedicate(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let count = call.number(0).unwrap_or(0) as u8;
    let answer = match count {
        0 => "the control loop forwards all frames".into(),
        _ => format!("cores that forward: {count}; see netio cores"),
    };
    edit(call, cx, answer, move |it| it.dedicate = count)
}

fn cores(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "forwarding cores",
        columns![pair cards flows forwarded handed_over],
    );
    let Some(netio) = netio(cx) else {
        return Ok(());
    };
    for (rank, core) in netio.cores.iter().enumerate() {
        let cards: Vec<_> = core.nics().map(|it| netio.fabric.full_name(it)).collect();
        table.row(cells![
            rank + 1,
            &*cards.join(" "),
            core.flows().len(),
            core.forwarded(),
            core.handed_over
        ]);
    }
    Ok(())
}

fn measure(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    check_memory(cx)?;
    cx.with(|network: &mut Network, cx| bench::run(network, cx, report))
        .ok_or(NO_MEMORY)?;
    Ok(CommandOutcome::Done)
}
