//! `tour`: shows the systems of RayOS by running their commands.

use crate::subsystem::*;
use alloc::format;
use rayos_base::report::Report;
use rayos_base::time::Duration;

const STOP: ArgumentKind = ArgumentKind::Number {
    min: 1,
    max: STOPS.len() as u64,
};

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Shell,
    "tour",
    "walk through the systems of this machine",
    "Each stop explains a few commands and runs them. None of them changes a setting.",
    &[sole_action(
        &[optional("STOP", STOP)],
        READ_ONLY,
        read_only_async(run),
    )],
)
.with_examples(&["tour", "tour 2"])];

/// Each stop has a title, and explanations with their commands. The texts go into single quotes.
#[rustfmt::skip]
const STOPS: &[(&str, &[(&str, &str)])] = &[
    ("this node", &[
        ("RayOS is a kernel that is a cluster node. Start here when you want to know whether all is well.", "status"),
        ("Every answer can be filtered, or written as JSON with --json.", "version | match version"),
    ]),
    ("workloads", &[
        ("Containers are Linux images or WebAssembly programs. To start one: containers run IMAGE", "containers list"),
        ("A service is a set of containers that the cluster keeps running. To create one: schedule run IMAGE", "schedule status"),
        ("Virtual machines run a stock Linux.", "vm list"),
        ("Zones give many of them the same rules.", "scalability zones"),
    ]),
    ("the cluster", &[
        ("To get more nodes: cluster admit, or cargo xtask cluster", "cluster nodes"),
        ("Nodes agree on their data with Raft.", "raft status"),
        ("Redis clients and kv use that data; transactions change several keys at once.", "dtxn list"),
        ("Nodes that do not trust each other keep a ledger with PBFT.", "bft status"),
    ]),
    ("storage", &[
        ("After storage format, a disk holds files, logs and volumes.", "storage status | match disk0"),
        ("Each disk has one of twelve I/O schedulers.", "io policy | match disk0"),
        ("diststore keeps volumes and S3 objects on three nodes. Every command has help.", "help diststore start"),
    ]),
    ("the network", &[
        ("The node gets its address by DHCP.", "dhcp leases"),
        ("It has its own TCP/IP stack.", "net ping 127.0.0.1 --count 1 | match loss"),
        ("The firewall can tell what it would do with a packet.", "firewall test in tcp from 192.0.2.1 to 10.0.2.15 port 23"),
    ]),
    ("traffic to workloads", &[
        ("The mesh brings HTTP requests from port 8000 of any node to a service.", "mesh services"),
        ("Load balancers do the same for TCP and UDP.", "lb status"),
        ("Virtual networks connect workloads to each other.", "network list"),
        ("Their frames are forwarded without copying.", "netio status | match copied"),
    ]),
    ("security", &[
        ("The boot is measured into a TPM, if there is one.", "tpm status | match registers"),
        ("A policy and capabilities decide who may do what.", "security policies | limit 3"),
        ("Visitors from the network hold no capability by default.", "cap list | match visitor"),
        ("Commands go into a hash-chained audit trail.", "audit verify | match result"),
        ("Attacks are detected, and can be answered.", "threat events | limit 2"),
    ]),
    ("monitoring", &[
        ("The dashboard and Prometheus get their data over HTTP.", "observe dashboard"),
        ("Rules turn measurements into alerts.", "monitor rules | match disk-slow"),
        ("Requests are traced across nodes.", "trace status | match spans"),
        ("The kernel can profile itself: profile start", "profile status | match state"),
    ]),
    ("foresight", &[
        ("The node forecasts its use of resources.", "predict resources | limit 2"),
        ("It warns of failures that it expects.", "health status | limit 3"),
        ("It acts on such warnings only if you let it: recover auto safe", "recover strategies | limit 1"),
    ]),
    ("the machine", &[
        ("Drivers serve devices to workloads, within quotas.", "device list | match virtio-net"),
        ("The heap grows and shrinks with its use.", "mem status | match free"),
        ("Cold pages of workloads can be compressed.", "compress status | match level"),
        ("Real-time tasks reserve a share of a core.", "rt status | match reserve"),
        ("Fast paths trade processor time for speed.", "optimize status | match yes"),
    ]),
];

fn run(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let number = call.number(0).unwrap_or(1) as usize;
    let count = STOPS.len();
    let (title, steps) = STOPS[number - 1];
    let last = match STOPS.get(number) {
        Some((next, _)) => format!("Next, {next}: tour {}", number + 1),
        None => "That was the last stop. help shows where to go on.".into(),
    };
    let script = async move |mut cx: TaskContext| {
        cx.with_report(|report| {
            let mut lines = report.text("");
            lines.line(format_args!("echo 'Stop {number} of {count}: {title}'"));
            for (text, line) in steps {
                lines.line(format_args!("echo; echo '{text}'; echo '> {line}'; {line}"));
            }
            lines.line(format_args!("echo; echo '{last}'"));
        });
        Ok(())
    };
    let purpose = TaskPurpose::Run { is_quiet: true };
    Ok(CommandOutcome::Wait(Task::new(
        Duration::from_secs(1),
        purpose,
        script,
    )))
}
