//! `netio`: the data path's counters, flows, queues and offloads.

use super::network::ON_OR_OFF;
use super::{NO_MEMORY, RATE, check_memory, configure, fabric, parse_rate, required_arguments};
use crate::net::fabric::flows::{CachedFlow, FlowAction};
use crate::net::fabric::queues::{
    ClassShare, QUEUE_MARKS, QueueDiscipline, RateShaper, TrafficClass,
};
use crate::net::fabric::setup::NO_NIC;
use crate::net::fabric::switch::NODE_PEER;
use crate::net::fabric::{Fabric, NIC_COUNT, POOL_OWNER, PathCounters, bench};
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::options::{self, OptionSpec};
use rayos_base::report::Report;
use rayos_drivers::limits::FORWARDING_CORES_MAX;
use rayos_firewall::protocol_name;
use rayos_socket::packet::Endpoint;

const PORT: Argument = required("PORT", ArgumentKind::Text);
const CLASSES: [&str; TrafficClass::ALL.len()] = names!(TrafficClass::ALL);
const CLASS: Argument = required("CLASS", ArgumentKind::Keyword(&CLASSES));
const SHAPE: Argument = any_number_of(
    "OPTION",
    ArgumentKind::Phrase(|arguments, offer| {
        options::complete_options(arguments, &[SHAPE_OPTIONS], offer)
    }),
);
const SHARE: Argument = any_number_of(
    "OPTION",
    ArgumentKind::Phrase(|arguments, offer| {
        options::complete_options(arguments, &[SHARE_OPTIONS], offer)
    }),
);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "netio",
    "show and shape the data path between ports",
    "PORT is a card such as eth0, or NETWORK/PORT. Options of shape: --rate RATE, --scheduler priority, wfq, drr or fq-codel. Options of class: --rate RATE, --weight NUMBER.",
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
)];

const SHAPE_OPTIONS: &[OptionSpec<(RateShaper, QueueDiscipline)>] = choices! { shape, word;
    "--rate" RATE => shape.0 = parse_rate(word)?;
    "--scheduler" "priority, wfq, drr or fq-codel" => shape.1 = QueueDiscipline::parse(word)?;
};

const SHARE_OPTIONS: &[OptionSpec<ClassShare>] = choices! { share, word;
    "--rate" RATE => share.shaper = parse_rate(word)?;
    "--weight" "a number from 1 to 100" => share.weight = word.parse().ok().filter(|it| (1..=100).contains(it))?;
};

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let fabric = fabric(cx);
    report
        .fields("data path")
        .value("in_use", fabric.is_some_and(Fabric::is_in_use))
        .counters(fabric.map_or(&PathCounters::default(), |it| &it.counters))
        .count(
            "tcp_sent_in_place_bytes",
            cx.get::<Network>().stack.scatter_gather.bytes,
        );
    let mut table = report.table("dropped", columns![reason frames]);
    for (reason, frames) in fabric
        .into_iter()
        .flat_map(Fabric::drops)
        .filter(|it| it.1 > 0)
    {
        table.row(cells![reason, frames]);
    }
    Ok(())
}

fn packets(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("buffers", columns![owner lent lent_max polled]);
    if let Some(it) = fabric(cx) {
        for nic in (0..NIC_COUNT).filter(|nic| !it.ports[*nic].name.is_empty()) {
            table.row(cells![
                &*it.ports[nic].name,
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
    let how = flow.verdict.hop.map_or("to", |it| {
        if it.is_translated {
            "nat to"
        } else {
            "route to"
        }
    });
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
        columns![port pair protocol from to class verdict packets total_bytes latency_ns longest_ns],
    );
    let Some(fabric) = fabric(cx) else {
        return Ok(());
    };
    let core_flows: Vec<_> = fabric.cores.iter().map(|it| it.flows()).collect();
    let caches = [&fabric.flows.entries]
        .into_iter()
        .chain(&core_flows)
        .enumerate();
    let mut flows: Vec<_> = caches
        .flat_map(|(pair, all)| all.iter().map(move |it| (pair, it)))
        .collect();
    flows.sort_by_key(|(_, it)| core::cmp::Reverse(it.bytes));
    for (pair, it) in flows {
        let key = &it.key;
        let [from, to] = match key.addresses() {
            Some(both) => [0, 1].map(|it| Endpoint::new(both[it], key.ports[it]).to_string()),
            None => [key.from, key.to].map(|it| it.to_string()),
        };
        let port = if key.origin.peer == NODE_PEER {
            "stack".into()
        } else {
            fabric.full_name(key.origin.index())
        };
        table.row(cells! {
            &*port, pair, protocol_name(key.protocol).unwrap_or("other"), &*from, &*to,
            QUEUE_MARKS[usize::from(it.verdict.queue)].0, &*verdict_of(fabric, it), it.packets, it.bytes,
            it.total_latency.as_nanos().checked_div(it.sent), (it.sent > 0).then_some(it.max_latency)
        });
    }
    Ok(())
}

fn queues(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let ports = || {
        fabric(cx).into_iter().flat_map(|fabric| {
            let used =
                fabric.ports.iter().enumerate().filter(|(index, it)| {
                    it.network.is_some() || *index < NIC_COUNT && it.is_shaped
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
        for (queue_index, it) in queues
            .shares
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, it)| queues.is_shaped() || it.sent_bytes > 0)
        {
            table.row(cells! { &*name, queue_index, QUEUE_MARKS[queue_index].0, it.weight, it.shaper, it.waiting, it.sent_bytes, it.dropped });
        }
    }
    Ok(())
}

fn offloads(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let mut table = report.table("offloads", columns![card offload offered used why_not]);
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

fn shape(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name] = required_arguments(call);
    configure(cx, report, |path| {
        let index = path.fabric.find_port(name)?;
        let queues = &path.fabric.ports[index].queues;
        let mut shape = (queues.shaper, queues.discipline);
        options::parse_options(&call.arguments[1..], &[SHAPE_OPTIONS], &mut shape)?;
        if shape.1 != queues.discipline {
            path.drop_queued(index);
        }
        let queues = &mut path.fabric.ports[index].queues;
        (queues.shaper, queues.discipline) = shape;
        Ok(format!("changed the queues of {name}"))
    })
}

fn class(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, class] = required_arguments(call);
    let queue_index = usize::from(
        TrafficClass::parse(class)
            .unwrap_or(TrafficClass::Standard)
            .queue(),
    );
    configure(cx, report, |path| {
        let index = path.fabric.find_port(name)?;
        let queues = &mut path.fabric.ports[index].queues;
        if queues.discipline == QueueDiscipline::FqCodel {
            return Err(
                "fq-codel has no classes; choose another scheduler with netio shape".into(),
            );
        }
        let mut share = queues.shares[queue_index];
        options::parse_options(&call.arguments[2..], &[SHARE_OPTIONS], &mut share)?;
        queues.shares[queue_index] = share;
        Ok(format!("changed class {class} of {name}"))
    })
}

fn poll(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, state] = required_arguments(call);
    configure(cx, report, |path| {
        let nic = path.fabric.nic(name).ok_or(NO_NIC)?;
        path.fabric.nics[nic].is_polled = state == "on";
        Ok(format!("polling of {name} is {state}"))
    })
}

fn dedicate(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let count = call.number(0).unwrap_or(0) as usize;
    cx.with(|network: &mut Network, cx| network.dedicate_cores(cx, count))?;
    match count {
        0 => report.text("").line("the control loop forwards all frames"),
        _ => report
            .text("")
            .line(format_args!("cores that forward: {count}; see netio cores")),
    };
    Ok(CommandOutcome::Done)
}

fn cores(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "forwarding cores",
        columns![pair cards flows forwarded handed_over],
    );
    let Some(fabric) = fabric(cx) else {
        return Ok(());
    };
    for (rank, core) in fabric.cores.iter().enumerate() {
        let cards: Vec<_> = core.nics().map(|it| fabric.full_name(it)).collect();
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
