//! `netio`: the data path's counters, flows, queues and offloads.

use super::network::ON_OR_OFF;
use super::{NO_MEMORY, RATE, check_memory, configure, fabric, parse_rate, words};
use crate::net::fabric::classes::{Class, LANE_MARKS, Pace};
use crate::net::fabric::decide::Way;
use crate::net::fabric::flows::CachedFlow;
use crate::net::fabric::port::NODE;
use crate::net::fabric::queues::{ClassShare, Discipline};
use crate::net::fabric::setup::NO_CARD;
use crate::net::fabric::{CARDS, Fabric, POOL, PathCounters, bench};
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::limits::FORWARDING_CORES_MAX;
use rayos_base::options::{self, Choice};
use rayos_base::report::Report;
use rayos_firewall::protocol_name;
use rayos_socket::packet::Endpoint;

const PORT: Argument = required("PORT", Word::Text);
const CLASSES: [&str; Class::ALL.len()] = names!(Class::ALL);
const CLASS: Argument = required("CLASS", Word::Keyword(&CLASSES));
const SHAPE: Argument = any_number_of(
    "OPTION",
    Word::Phrase(|words, offer| options::offer(words, &[SHAPE_OPTIONS], offer)),
);
const SHARE: Argument = any_number_of(
    "OPTION",
    Word::Phrase(|words, offer| options::offer(words, &[SHARE_OPTIONS], offer)),
);

pub const ROWS: Rows = &[command(
    Group::Network,
    "netio",
    "show and shape the data path between ports",
    "PORT is a card such as eth0, or NETWORK/PORT. Options of shape: --rate RATE, --scheduler priority, wfq, drr or fq-codel. Options of class: --rate RATE, --weight NUMBER.",
    actions! {
        "status" [] "show frames, decisions, copied bytes, and drops by reason", LOOK, look(status);
        "packets" [] "show whose buffers are on their way", LOOK, look(packets);
        "flows" [] "list the cached flows with verdict, packets, bytes and latency", LOOK, look(flows);
        "queues" [] "show the schedulers of ports and what each class has sent", LOOK, look(queues);
        "offloads" [] "show what the cards offer, what is used, and why not", LOOK, ask(offloads);
        "shape" [PORT, SHAPE] "set the rate and the scheduler of what a port sends", ADMINISTER, change(shape);
        "class" [PORT, CLASS, SHARE] "set the rate and the weight of a class at a port", ADMINISTER, change(class);
        "poll" [required("CARD", Word::Text), ON_OR_OFF] "poll a card without interrupts; this keeps core 0 busy",
            ADMINISTER, change(poll);
        "dedicate" [required("CORES", Word::Number { least: 0, most: FORWARDING_CORES_MAX as u64 })]
            "forward on cores of their own, each with a pair of queues of every card", ADMINISTER, change(dedicate);
        "cores" [] "show what the forwarding cores have done", LOOK, look(cores);
        "bench" [] "measure the time and the copies that a packet takes", ADMINISTER, change(measure);
    },
)];

const SHAPE_OPTIONS: &[Choice<(Pace, Discipline)>] = choices! { shape, word;
    "--rate" RATE => shape.0 = parse_rate(word)?;
    "--scheduler" "priority, wfq, drr or fq-codel" => shape.1 = Discipline::ALL.into_iter().find(|it| it.name() == word)?;
};

const SHARE_OPTIONS: &[Choice<ClassShare>] = choices! { share, word;
    "--rate" RATE => share.pace = parse_rate(word)?;
    "--weight" "a number from 1 to 100" => share.weight = word.parse().ok().filter(|it| (1..=100).contains(it))?;
};

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let fabric = fabric(around);
    report
        .fields("data path")
        .value("in_use", fabric.is_some_and(Fabric::is_in_use))
        .counters(fabric.map_or(&PathCounters::default(), |it| &it.counters))
        .count(
            "tcp_sent_in_place_bytes",
            around.get::<Network>().stack.gathering.bytes,
        );
    let mut table = report.table("dropped", columns![reason frames]);
    for (reason, frames) in fabric
        .into_iter()
        .flat_map(Fabric::losses)
        .filter(|it| it.1 > 0)
    {
        table.row(cells![reason, frames]);
    }
    Ok(())
}

fn packets(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("buffers", columns![owner lent lent_max polled]);
    if let Some(it) = fabric(around) {
        for card in (0..CARDS).filter(|card| !it.ports[*card].name.is_empty()) {
            table.row(cells![
                &*it.ports[card].name,
                it.lent[card],
                it.lendable[card],
                it.cards[card].is_polled
            ]);
        }
        table.row(cells![
            "pool",
            around.get::<Network>().stack.junction.pool.used(),
            it.lendable[POOL],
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
    match flow.verdict.way {
        Way::Drop(loss) => format!("drop: {}", loss.name()),
        Way::Port(to) => format!("{how} {}", fabric.full_name(to.index())),
        Way::Wire(card) => format!("{how} {}", fabric.full_name(card.into())),
        Way::Flood(_) => "flood".into(),
        Way::Stack(_) => "stack".into(),
        Way::Service => "service".into(),
        Way::Unwrap => "unwrap".into(),
        Way::Resolve => "wait for ARP".into(),
    }
}

fn flows(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "flows",
        columns![port pair protocol from to class verdict packets total_bytes latency_ns longest_ns],
    );
    let Some(fabric) = fabric(around) else {
        return Ok(());
    };
    let of_cores: Vec<_> = fabric.cores.iter().map(|it| it.flows()).collect();
    let caches = [&fabric.flows.all].into_iter().chain(&of_cores).enumerate();
    let mut flows: Vec<_> = caches
        .flat_map(|(pair, all)| all.iter().map(move |it| (pair, it)))
        .collect();
    flows.sort_by_key(|(_, it)| core::cmp::Reverse(it.bytes));
    for (pair, it) in flows {
        let key = &it.key;
        let [from, to] = match key.addresses() {
            Some(both) => [0, 1].map(|it| {
                Endpoint {
                    address: both[it],
                    port: key.ports[it],
                }
                .to_string()
            }),
            None => [key.from, key.to].map(|it| it.to_string()),
        };
        let port = if key.origin.peer == NODE {
            "stack".into()
        } else {
            fabric.full_name(key.origin.index())
        };
        table.row(cells! {
            &*port, pair, protocol_name(key.protocol).unwrap_or("other"), &*from, &*to,
            LANE_MARKS[usize::from(it.verdict.lane)].0, &*verdict_of(fabric, it), it.packets, it.bytes,
            it.took.as_nanos().checked_div(it.sent), (it.sent > 0).then_some(it.longest)
        });
    }
    Ok(())
}

fn queues(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let ports = || {
        fabric(around).into_iter().flat_map(|fabric| {
            let used = fabric
                .ports
                .iter()
                .enumerate()
                .filter(|(index, it)| it.network.is_some() || *index < CARDS && it.is_shaped);
            used.map(move |(index, it)| (fabric.full_name(index), &it.queues))
        })
    };
    let mut table = report.table("ports", columns![port scheduler rate_bytes_per_s waiting]);
    for (name, it) in ports() {
        table.row(cells![&*name, it.discipline.name(), it.pace, it.count]);
    }
    let mut table = report.table(
        "queues",
        columns![port queue class weight rate_bytes_per_s waiting sent_bytes dropped],
    );
    for (name, queues) in ports() {
        for (lane, it) in queues
            .shares
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, it)| queues.is_shaped() || it.sent_bytes > 0)
        {
            table.row(cells! { &*name, lane, LANE_MARKS[lane].0, it.weight, it.pace, it.waiting, it.sent_bytes, it.dropped });
        }
    }
    Ok(())
}

fn offloads(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let mut table = report.table("offloads", columns![card offload offered used why_not]);
    for index in 0..CARDS {
        if let Some(card) = around.machine.port(index) {
            card.visit_offloads(&mut |it| {
                let why = it.unused_because;
                table.row(cells! { card.facts().name, it.name, it.is_offered, why.is_none(), why.unwrap_or("") });
            });
        }
    }
    Ok(Then::Done)
}

fn shape(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let [name] = words(call);
    configure(around, report, |path| {
        let index = path.fabric.find_port(name)?;
        let queues = &path.fabric.ports[index].queues;
        let mut shape = (queues.pace, queues.discipline);
        options::read(&call.arguments[1..], &[SHAPE_OPTIONS], &mut shape)?;
        if shape.1 != queues.discipline {
            path.drop_queued(index);
        }
        let queues = &mut path.fabric.ports[index].queues;
        (queues.pace, queues.discipline) = shape;
        Ok(format!("changed the queues of {name}"))
    })
}

fn class(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let [name, class] = words(call);
    let lane = usize::from(Class::parse(class).unwrap_or(Class::Standard).lane());
    configure(around, report, |path| {
        let index = path.fabric.find_port(name)?;
        let queues = &mut path.fabric.ports[index].queues;
        if queues.discipline == Discipline::FqCodel {
            return Err(
                "fq-codel has no classes; choose another scheduler with netio shape".into(),
            );
        }
        let mut share = queues.shares[lane];
        options::read(&call.arguments[2..], &[SHARE_OPTIONS], &mut share)?;
        queues.shares[lane] = share;
        Ok(format!("changed class {class} of {name}"))
    })
}

fn poll(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let [name, state] = words(call);
    configure(around, report, |path| {
        let card = path.fabric.card(name).ok_or(NO_CARD)?;
        path.fabric.cards[card].is_polled = state == "on";
        Ok(format!("polling of {name} is {state}"))
    })
}

fn dedicate(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let count = call.number(0).unwrap_or(0) as usize;
    around.with(|network: &mut Network, around| network.dedicate_cores(around, count))?;
    match count {
        0 => report.text("").line("the control loop forwards all frames"),
        _ => report
            .text("")
            .line(format_args!("cores that forward: {count}; see netio cores")),
    };
    Ok(Then::Done)
}

fn cores(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "forwarding cores",
        columns![pair cards flows forwarded handed_over],
    );
    let Some(fabric) = fabric(around) else {
        return Ok(());
    };
    for (rank, core) in fabric.cores.iter().enumerate() {
        let cards: Vec<_> = core.cards().map(|it| fabric.full_name(it)).collect();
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

fn measure(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    check_memory(around)?;
    around
        .with(|network: &mut Network, around| bench::run(network, around, report))
        .ok_or(NO_MEMORY)?;
    Ok(Then::Done)
}
