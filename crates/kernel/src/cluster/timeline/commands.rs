//! The `cluster timeline` command.

use super::Lookup;
use crate::cluster::streams::{self, StreamService};
use crate::security::users::Scope;
use crate::storage::chunks::Chunks;
use crate::subsystem::*;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_history::TimeRange;
use rayos_timeline::{
    EventKind, QUERY_COUNT_MAX, TimelinePage, TimelineQuery, TimelineRequest, TimelineWriter,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_COUNT: u64 = 50;

const PROJECT: Argument = optional("PROJECT", ArgumentKind::Text).named("--project");
const SERVICE: Argument = optional("SERVICE", ArgumentKind::Text).named("--service");
const NODE: Argument = optional("NODE", ArgumentKind::Number { min: 1, max: 254 }).named("--node");
const KINDS: Argument = optional("KINDS", ArgumentKind::Text).named("--kind");
const SINCE: Argument = optional("START", ArgumentKind::Text).named("--since");
const UNTIL: Argument = optional("END", ArgumentKind::Text).named("--until");
const COUNT: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: QUERY_COUNT_MAX as u64,
    },
)
.named("--count");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "cluster",
    actions! {
        "timeline" [PROJECT, SERVICE, NODE, KINDS, SINCE, UNTIL, COUNT]
            "list what has happened in the cluster, when, by whom and why", AUDIT, read_only_async(timeline);
    },
)];

fn timeline(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let range = TimeRange::parse(call.text(SINCE), call.text(UNTIL), cx.unix_ns())?;
    let count = call.number(COUNT).unwrap_or(DEFAULT_COUNT);
    let mut query = TimelineQuery::new(range, count as usize);
    query.subject = call.text(SERVICE).map(String::from);
    if let Some(name) = call.text(SERVICE) {
        let mut resources = cx.config.current().iter();
        query.is_subject_exact =
            resources.any(|(key, _)| key.kind == "service" && key.name == name);
    }
    query.node = call.number(NODE).map(|it| it as u8);
    if let Some(kinds) = call.text(KINDS) {
        query.kinds = kinds.split(',').map(parse_kind).collect::<Result<_, _>>()?;
    }
    let scope = Scope::of(cx, call.subject);
    if let Some(project) = call.text(PROJECT) {
        scope.check_project(Some(project))?;
        query.projects = Some(vec![project.into()]);
    } else if let Some(user) = scope.limited_user() {
        query.projects = Some(user.projects.iter().map(ToString::to_string).collect());
    }
    Ok(show(query))
}

fn parse_kind(name: &str) -> Result<EventKind, Failure> {
    EventKind::parse(name)
        .ok_or_else(|| format!("invalid kind; expected {}", EventKind::NAMES.join(", ")).into())
}

/// Asks all nodes, and prints the events.
pub(crate) fn show(mut query: TimelineQuery) -> CommandOutcome {
    CommandOutcome::wait(TIMEOUT, async move |mut task| {
        let end = query.exclude_far_future(task.with(|cx, _| cx.unix_ns()));
        let request = TimelineRequest::Query(query.clone()).encode();
        let mut all =
            streams::ask_all::<Vec<u8>>(&mut task, StreamService::Timeline, &request).await;

        let mut page = TimelinePage::new(query);
        for (node, answer) in all.answers {
            if page.merge(&answer).is_none() {
                all.unanswered.push(node);
            }
        }

        task.with(|cx, report| {
            page.report(report);
            streams::report_unanswered(report, &all.unanswered);
            let store = &cx.get::<Chunks>().store;
            if let Some(end) = end
                && TimelineWriter::latest_stored_ns(store) > end.as_nanos()
            {
                report.continue_text("warning").line(format_args!(
                    "some events are dated in the future; see --since {}",
                    end.text()
                ));
            }
            if !store.is_persistent() {
                report
                    .text("")
                    .line("temporary: this node keeps events only in memory; see storage status");
            }
        });
        Ok(())
    })
}
