//! `schedule logs`: collects the output of a service from all nodes.
//!
//! Limits: a node remembers `ENDED_REPLICAS_MAX` replicas until it reboots, and answers with `REPLY_BYTES_MAX`.

use super::commands::{NO_SERVICE, SERVICE, binding_of, service};
use super::remote::{self, ContainerFrame, ContainerRequest};
use super::subsystem::node;
use super::{Lookup, Scheduler};
use crate::cluster::Cluster;
use crate::subsystem::*;
use crate::workloads::containers::{Container, Containers};
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::options::{OptionSpec, parse_options};
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedSet;
use rayos_base::time::Duration;
use rayos_workloads::message::ReplicaLog;
use rayos_workloads::state::{Binding, NodeNumber, Plan, replica_name};

const DEFAULT_LINES: usize = 20;
const ENDED_REPLICAS_MAX: usize = 32;
/// How much of an ended replica's output is kept.
const ENDED_BYTES_MAX: usize = 4 << 10;
/// The output in one node's reply. Its replicas get equal shares.
const REPLY_BYTES_MAX: usize = 32 << 10;
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "schedule",
    actions! {
        "logs" [SERVICE, options_of!(OPTIONS)]
            "show what all replicas have printed, replaced ones too",
            AUDIT, read_only_async(logs);
    },
)];

const OPTIONS: &[OptionSpec<usize>] = choices! { it, word;
    "--tail LINES" "how many lines of each replica", "a number of lines" => *it = word.parse().ok()?;
};

pub(super) fn log_of(container: &Container) -> Option<ReplicaLog> {
    let settings = &container.settings;
    let mut text = String::new();
    let total_bytes = container.stdout.total;
    container
        .stdout
        .visit_lines_from(container.stdout.recent_offset(), |line| {
            text.extend([line, "\n"])
        });
    if total_bytes == 0 {
        return None;
    }
    Some(ReplicaLog {
        service: settings.service().as_str().into(),
        id: settings.replica.as_ref()?.id,
        is_alive: container.state.is_alive(),
        total_bytes,
        text,
    })
}

#[derive(Default)]
pub struct ServiceLogs {
    ended: VecDeque<ReplicaLog>,
}

impl ServiceLogs {
    pub(super) fn keep(&mut self, log: ReplicaLog) {
        if self.ended.len() == ENDED_REPLICAS_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back(log.tail(usize::MAX, ENDED_BYTES_MAX));
    }

    /// Forgets removed services, whose names may be used again.
    pub(super) fn prune(&mut self, plan: &Plan) {
        self.ended
            .retain(|it| plan.rollouts.contains_key(&it.service));
    }
}

pub(super) fn local_logs(cx: &KernelContext, service: &str, lines: usize) -> Vec<ReplicaLog> {
    let logs = &cx.get::<Scheduler>().logs;
    let replicas = cx.get::<Containers>().table.replicas(Binding::Cluster);
    let present = Vec::from_iter(replicas.filter(|it| it.settings.service() == service));
    let ended = logs.ended.iter().filter(|it| it.service == service);
    let count = present.len() + ended.clone().count();
    let share = REPLY_BYTES_MAX / count.max(1);
    let all = ended.cloned().chain(present.into_iter().filter_map(log_of));
    all.map(|it| it.tail(lines, share)).collect()
}

fn logs(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let mut lines = DEFAULT_LINES;
    parse_options(&call.arguments[1..], &[OPTIONS], &mut lines)?;
    if binding_of(call, cx) == Binding::Node {
        let container = cx
            .get::<Containers>()
            .table
            .get(call.arguments[0])
            .ok_or(NO_SERVICE)?;
        let mut text = report.text("");
        container.stdout.visit_lines(lines, |line| {
            text.line(line);
        });
        return Ok(CommandOutcome::Done);
    }
    let state = &cx.get::<Scheduler>().state;
    let (name, found) = service(call, state)?;
    if found.template.needs.is_machine() {
        return Err("the service runs virtual machines; see vm console on their nodes".into());
    }
    let name = name.clone();
    let peers = cx.get::<Cluster>().peers().map(|it| it.node);
    let mut nodes = SortedSet::from_iter(peers.chain(state.reports.keys().copied()));
    nodes.insert(node(cx));
    let mut streams = Vec::new();
    for node in nodes {
        let service = name.clone();
        let request = ContainerRequest::ServiceLogs { service, lines };
        streams.push((node, remote::open(cx, node, request)));
    }
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        let mut replies = Vec::new();
        for (node, stream) in streams {
            let logs = match stream.receive(&mut task).await {
                Ok(ContainerFrame::ServiceLogs(logs)) => Some(logs),
                _ => None,
            };
            replies.push((node, logs));
        }
        task.with_report(|report| show(&replies, report));
        Ok(())
    }))
}

fn show(replies: &[(NodeNumber, Option<Vec<ReplicaLog>>)], report: &mut Report) {
    let mut all = Vec::new();
    for (node, logs) in replies {
        if let Some(logs) = logs {
            all.extend(logs.iter().map(|log| (node, log)));
        } else {
            report
                .continue_text("warning")
                .line(format_args!("node {node} did not answer"));
        }
    }
    all.sort_indirect_by_key(|(_, it)| (it.id, Reverse((it.is_alive, it.total_bytes))));
    all.dedup_by_key(|(_, log)| log.id);
    let mut text = report.text("");
    if all.iter().all(|(_, log)| log.text.is_empty()) {
        text.line("no replica has printed anything");
    }
    for (node, log) in all {
        let name = replica_name(&log.service, log.id);
        let state = if log.is_alive { "" } else { ", ended" };
        for line in log.text.lines() {
            text.line(format_args!("{name} (node {node}{state}): {line}"));
        }
    }
}
